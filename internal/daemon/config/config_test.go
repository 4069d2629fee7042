package config_test

import (
	"flag"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

var update = flag.Bool("update", false, "write the generated files")

func load(t *testing.T, environ []string, args ...string) (*config.Config, error) {
	t.Helper()
	fs := pflag.NewFlagSet("test", pflag.ContinueOnError)
	config.Flags(fs)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	return config.Load(fs, environ)
}

func write(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "cloister.yaml")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestPrecedence(t *testing.T) {
	file := write(t, "pool-max: 5\npool-min: 1\nbase-sources: [dir:/a, dir:/b]\nsandbox-memory: 1GiB\nmax-timeout: 2h\n")
	c, err := load(t, []string{"CLOISTER_POOL_MAX=6", "CLOISTER_POOL_MIN=2", "CLOISTER_CONFIG=" + file}, "--pool-max", "7", "--resolvers", "192.0.2.1,192.0.2.2")
	if err != nil {
		t.Fatal(err)
	}
	type values struct {
		Max, Min  int
		Sources   []string
		Memory    config.Size
		Timeout   time.Duration
		Resolvers []string
		Level     string
	}
	got := values{c.PoolMax, c.PoolMin, c.BaseSources, c.SandboxMemory, c.MaxTimeout, c.Resolvers, c.LogLevel}
	want := values{7, 2, []string{"dir:/a", "dir:/b"}, 1 << 30, 2 * time.Hour, []string{"192.0.2.1", "192.0.2.2"}, "info"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("settings (-want +got):\n%s", diff)
	}
}

func TestDefaultsAreValid(t *testing.T) {
	c, err := load(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	if c.CacheDir != "/var/lib/cloister/cache" || c.PublicAPIURL != "http://127.0.0.1:3000" {
		t.Errorf("derived settings: cache-dir %q, public-api-url %q", c.CacheDir, c.PublicAPIURL)
	}
}

func TestPoolsFollowTheCPUs(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, tc := range []struct {
		cpus int
		args []string
		want [3]int
	}{
		{2, nil, [3]int{32, 12, 8}},
		{8, nil, [3]int{32, 12, 8}},
		{96, nil, [3]int{384, 144, 96}},
		{96, []string{"--pool-max", "32", "--standing-guests", "0"}, [3]int{32, 144, 0}},
	} {
		runtime.GOMAXPROCS(tc.cpus)
		c, err := load(t, nil, tc.args...)
		if err != nil {
			t.Fatal(err)
		}
		if got := [3]int{c.PoolMax, c.PrestartedSentries, c.ResidentGuests}; got != tc.want {
			t.Errorf("%d CPUs with %q: %v, want %v", tc.cpus, tc.args, got, tc.want)
		}
	}
}

func TestErrorsNameValueAndRemedy(t *testing.T) {
	for _, tc := range []struct {
		name string
		args []string
		file string
		want []string
	}{
		{"open without TLS", []string{"--api-addr", "0.0.0.0:3000"}, "", []string{"0.0.0.0:3000", "tls-cert", "insecure-listen"}},
		{"debug beyond loopback", []string{"--debug-addr", "10.0.0.1:6060"}, "", []string{"10.0.0.1:6060", "loopback"}},
		{"range", []string{"--network-range", "8.8.0.0/16"}, "", []string{"8.8.0.0/16", "private"}},
		{"range beyond private space", []string{"--network-range", "192.168.0.0/12"}, "", []string{"192.168.0.0/12", "private"}},
		{"range too wide", []string{"--network-range", "10.0.0.0/8"}, "", []string{"/12 to /24"}},
		{"denied range", []string{"--network-deny", "fd00::/8"}, "", []string{"fd00::/8", "192.168.0.0/16"}},
		{"one of two TLS files", []string{"--tls-cert", "a.pem"}, "", []string{"both or neither"}},
		{"level", []string{"--log-level", "loud"}, "", []string{"loud", "debug"}},
		{"pool", []string{"--pool-min", "9", "--pool-max", "3"}, "", []string{"pool-max 3"}},
		{"egress CAs", []string{"--egress-ca-file", "/dev/null"}, "", []string{"PEM"}},
		{"resolver", []string{"--resolvers", "127.0.0.53"}, "", []string{"127.0.0.53"}},
		{"cluster port", []string{"--cluster-addr", "3003"}, "", []string{`"3003"`, ":3003"}},
		{"advertised without a host", []string{"--cluster-advertise", ":3003"}, "", []string{"cluster-advertise", "HOST:PORT"}},
		{"node address without a listener", []string{"--node-addr", "", "--node-address", "192.0.2.7"}, "", []string{"192.0.2.7", "node-addr"}},
		{"invalid node address", []string{"--node-address", "a b"}, "", []string{`"a b"`, "192.0.2.7"}},
		{"label", []string{"--node-labels", "rack"}, "", []string{"rack", "KEY=VALUE"}},
		{"own label", []string{"--node-labels", "cloister.dev/x=1"}, "", []string{"cloister.dev/", "choose another"}},
		{"certificate grace", []string{"--certificate-grace", "-1s"}, "", []string{"certificate-grace -1s", "0s"}},
		{"certificate life", []string{"--certificate-life", "1s"}, "", []string{"certificate-life 1s", "10s"}},
		{"replicas", []string{"--snapshot-replicas", "0"}, "", []string{"snapshot-replicas 0", "1 to"}},
		{"placement", []string{"--template-placement", "some"}, "", []string{"some", "on_demand"}},
		{"bucket without endpoint", []string{"--s3-bucket", "b", "--s3-access-key", "a"}, "", []string{"s3-endpoint", "s3-secret-key"}},
		{"session token alone", []string{"--s3-bucket", "b", "--s3-endpoint", "http://h", "--s3-session-token", "t"}, "", []string{"s3-session-token", "s3-access-key"}},
		{"addressing", []string{"--s3-bucket", "b", "--s3-endpoint", "http://h", "--s3-addressing", "dns"}, "", []string{`"dns"`, "virtual"}},
		{"endpoint without bucket", []string{"--s3-endpoint", "http://h"}, "", []string{"require s3-bucket"}},
		{"name with an underscore", nil, "data_dir: /x\n", []string{"line 1", "data_dir", "did you mean data-dir?"}},
		{"name with a typo", nil, "pool-mxa: 3\n", []string{"did you mean pool-max?"}},
		{"unknown setting", nil, "replicas-of-all: 3\n", []string{"docs/reference/config.md"}},
		{"whole number", nil, "pool-min: eight\n", []string{"line 1", "pool-min", `"eight"`, "expected an integer"}},
		{"number", nil, "sandbox-cpu: two\n", []string{`"two"`, "expected a number"}},
		{"true or false", nil, "insecure-listen: yes\n", []string{`"yes"`, "expected true or false"}},
		{"duration", nil, "max-timeout: 1 day\n", []string{`"1 day"`, "7d"}},
		{"second document", nil, "pool-min: 1\n---\npool-max: 5\n", []string{"line 3", "second YAML document"}},
		{"wildcard in --domain", []string{"--domain", "*.sbx.test"}, "", []string{`"*.sbx.test"`, "use sbx.test"}},
		{"strategy", []string{"--scheduler-strategy", "bin-pack"}, "", []string{"bin-pack", "binpack"}},
		{"strategy and weight", []string{"--scheduler-strategy", "fast", "--scheduler-weights", "loud=1"}, "", []string{"fast", "loud=1"}},
		{"weight", []string{"--scheduler-weights", "loud=1"}, "", []string{"scheduler-weights", "loud=1"}},
		{"unknown key", nil, "data-dirr: /x\n", []string{"line 1", "data-dirr"}},
		{"bad size", nil, "sandbox-memory: lots\n", []string{"lots", "512MiB"}},
		{"nested", nil, "pool-max: {a: 1}\n", []string{"scalar value"}},
		{"relative image directory", []string{"--image-dirs", "~/images"}, "", []string{"image-dirs", "~/images", "/srv/images"}},
		{"root as image directory", []string{"--image-dirs", "/"}, "", []string{"image-dirs", `"/"`}},
		{"images in the data directory", []string{"--data-dir", "/srv/data", "--image-dirs", "/srv/data/images"}, "", []string{"image-dirs", "/srv/data/images"}},
		{"URL of a registry", []string{"--outbound-hosts", "http://registry.lan:5000"}, "", []string{"outbound-hosts", "registry.lan:5000"}},
		{"port of a registry", []string{"--outbound-hosts", "registry.lan:99999"}, "", []string{"outbound-hosts", "99999"}},
		{"space in a host", []string{"--outbound-hosts", "a b"}, "", []string{"outbound-hosts", `"a b"`}},
		{"trusted proxy by name", []string{"--trusted-proxies", "lb.test"}, "", []string{"trusted-proxies", "lb.test"}},
		{"issuer without a client ID", []string{"--oidc-issuer", "https://id.test"}, "", []string{"oidc-client-id"}},
		{"provider whom others can be", []string{"--oidc-issuer", "http://id.test", "--oidc-client-id", "x"}, "", []string{"http://id.test", "https"}},
		{"allow list without a provider", []string{"--oidc-allowed-groups", "staff"}, "", []string{"oidc-issuer"}},
		{"wildcard domain", []string{"--oidc-issuer", "https://id.test", "--oidc-client-id", "x", "--oidc-allowed-domains", "*.a.test"}, "", []string{"oidc-allowed-domains", "*.a.test"}},
		{"proxy without a scheme", []string{"--sandbox-http-proxy", "proxy.test:3128"}, "", []string{"sandbox-http-proxy"}},
		{"proxy on loopback", []string{"--sandbox-http-proxy", "http://127.0.0.1:3128"}, "", []string{"not loopback"}},
		{"empty CA file", []string{"--sandbox-ca-file", "/dev/null"}, "", []string{"PEM"}},
		{"device secret without a client", []string{"--oidc-issuer", "https://id.test", "--oidc-client-id", "x", "--oidc-device-secret", "s"}, "", []string{"oidc-device-client-id"}},
		{"invalid group role", []string{"--oidc-issuer", "https://id.test", "--oidc-client-id", "x", "--oidc-roles", "staff=king"}, "", []string{"oidc-roles", "king"}},
		{"invalid YAML", nil, ":\n  - [", []string{"yaml"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := tc.args
			if tc.file != "" {
				args = append(args, "--config", write(t, tc.file))
			}
			_, err := load(t, nil, args...)
			if err == nil {
				t.Fatal("no error")
			}
			for _, w := range tc.want {
				if !strings.Contains(err.Error(), w) {
					t.Errorf("error %q does not contain %q", err, w)
				}
			}
		})
	}
}

func TestDefaultsKeepCopies(t *testing.T) {
	if c := config.Default(); c.PlacementCount() != 2 || !c.BackupAll {
		t.Errorf("a template has %d copies, and backup-all is %t; want 2 and true", c.PlacementCount(), c.BackupAll)
	}
}

func TestPlacementCount(t *testing.T) {
	for text, want := range map[string]int{"on_demand": 0, "all": -1, "3": 3} {
		c, err := load(t, nil, "--template-placement", text)
		if err != nil || c.PlacementCount() != want {
			t.Errorf("template-placement %s: %v, %v; want %d", text, c, err, want)
		}
	}
}

func TestGeneratedFiles(t *testing.T) {
	var names strings.Builder
	flags := pflag.NewFlagSet("test", pflag.ContinueOnError)
	config.Flags(flags)
	flags.VisitAll(func(f *pflag.Flag) { names.WriteString(f.Name + "\n") })
	for name, want := range map[string]string{"docs/reference/config.md": config.Reference(), "packaging/chart/settings.txt": names.String()} {
		file := filepath.Join("..", "..", "..", name)
		if *update {
			if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(string(text), want); diff != "" {
			t.Errorf("%s is out of date; regenerate it with `go test ./internal/daemon/config -update` (-file +code):\n%s", name, diff)
		}
	}
}

func TestSize(t *testing.T) {
	for text, want := range map[string]config.Size{"512MiB": 512 << 20, "1.5g": 3 << 29, "4096": 4096, "0": 0, " 2 KB ": 2048, "10Gi": 10 << 30, "1 PiB": 1 << 50} {
		if got, err := config.ParseSize(text); err != nil || got != want {
			t.Errorf("ParseSize(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "-1", "1x", "NaN", "9999999999TiB", "Inf"} {
		if got, err := config.ParseSize(text); err == nil {
			t.Errorf("ParseSize(%q) = %d, want an error", text, got)
		}
	}
	for _, text := range []string{"9000PiB", "99999999999GiB", "1e999"} {
		if _, err := config.ParseSize(text); err == nil || !strings.Contains(err.Error(), "is too large") {
			t.Errorf("ParseSize(%q): %v; want a too-large error", text, err)
		}
	}
}

func FuzzParseSize(f *testing.F) {
	for _, s := range []string{"512MiB", "1e3g", "-0", "0x1p4", "+Inf"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		n, err := config.ParseSize(text)
		if err != nil {
			return
		}
		if n < 0 {
			t.Fatalf("ParseSize(%q) = %d", text, n)
		}
		if again, err := config.ParseSize(n.String()); err != nil || again != n {
			t.Fatalf("ParseSize(%q) = %d, written as %s, read as %d, %v", text, n, n.String(), again, err)
		}
	})
}

func FuzzFile(f *testing.F) {
	f.Add("pool-max: 5\n")
	f.Add("base-sources: [a, b]\n")
	f.Add("a: &x [*x]\n")
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = load(t, nil, "--config", write(t, text)) // any error will do, a panic will not
	})
}

func TestDomainIsCanonical(t *testing.T) {
	for given, want := range map[string]string{"Sandbox.Example.ORG": "sandbox.example.org", "example.org.": "example.org", "example.org.:3002": "example.org:3002"} {
		if c, err := load(t, nil, "--domain", given); err != nil {
			t.Error(err)
		} else if c.Domain != want {
			t.Errorf("domain %s: got %s, want %s", given, c.Domain, want)
		}
	}
}

func TestOnlyAnExplicitRequireKVMSharesEmulation(t *testing.T) {
	for env, want := range map[string]bool{
		"OTHER=1": false, "CLOISTER_REQUIRE_KVM=true": false, "CLOISTER_REQUIRE_KVM=false": true, "CLOISTER_CONFIG=" + write(t, "require-kvm: false\n"): true,
	} {
		if c, err := load(t, []string{env}); err != nil || c.SharesEmulation() != want {
			t.Errorf("%s: %v; want %t", env, err, want)
		}
	}
}
