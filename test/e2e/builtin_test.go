package e2e_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// currentDebian selects the suite of the default base-sources, without the registry image that precedes it.
const currentDebian = "--base-sources=debian:trixie"

func mustCLI(tb testing.TB, d *harness.Daemon, args ...string) string {
	tb.Helper()
	out, code := d.CLI(tb.Context(), args...)
	if code != 0 {
		tb.Fatalf("cloister %v: exit code %d: %s", args, code, out)
	}
	return strings.TrimSpace(out)
}

// TestBuiltinTemplates builds the built-in templates from Debian's archive and uses them with their SDKs.
func TestBuiltinTemplates(t *testing.T) {
	d := harness.Start(t, currentDebian, "--base-tools", "--pool-min", "1", "--pool-max", "1")
	here := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	t.Run("base", func(t *testing.T) {
		base, err := d.Client().GetTemplate(t.Context(), "base")
		if err != nil || len(base.Builds) != 2 || base.Builds[0].State != client.BuildBuilding {
			t.Fatalf("got %+v, %v; want a daemon that is ready before its second build", base, err)
		}
		mustCLI(t, d, "template", "follow", base.Builds[0].ID)
		mustCLI(t, d, "sandbox", "exec", mustCLI(t, d, "sandbox", "create"), "node -v && npm -v && echo 'int main(){}' >a.c && make a && ./a")
		runNode(t, here, d.Env(), filepath.Join("builtin", "trust.test.mjs"))
	})
	t.Run("tutorial", func(t *testing.T) {
		runPage(t, d, "docs/tutorial/first-chart.md", 30*time.Minute, "npm install ")
	})
	for _, c := range [][]string{{"mcp", "mcp-gateway"}, {"desktop", "desktop"}, {"interpreter", "code-interpreter-v1", "--with", "r,java"}} {
		t.Run(c[0], func(t *testing.T) {
			mustCLI(t, d, append([]string{"template", "install"}, c[1:]...)...)
			runNode(t, here, d.Env(), filepath.Join("builtin", c[0]+".test.mjs"))
		})
	}
	t.Run("bundle", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "bundle")
		var made struct {
			Signer string `json:"signed_by"`
		}
		out := mustCLI(t, d, "bundle", "create", file, "--key", file+".key", "--template", "builtin/code-interpreter-v1", "-o", "json")
		if err := json.Unmarshal([]byte(out), &made); err != nil {
			t.Fatal(err)
		}
		other := harness.Start(t)
		mustCLI(t, other, "bundle", "import", file, "--signed-by", made.Signer)
		connectMCP(t, other).ok("run_code", args{"code": "import matplotlib.pyplot as plt; plt.plot([1, 2]);"}, "image/png")
	})
}

// TestBuiltinMachines uses Docker and systemd in their built-in templates.
func TestBuiltinMachines(t *testing.T) {
	d := harness.Start(t, currentDebian, "--pool-min", "0", "--pool-max", "0")
	start := func(t *testing.T, template string) string {
		t.Helper()
		if out := mustCLI(t, d, "template", "install", template); !strings.Contains(out, "process checkpoint") {
			t.Errorf("no processes were saved: %s", out)
		}
		return mustCLI(t, d, "sandbox", "create", "--timeout", "1h", "-t", template)
	}
	want := func(t *testing.T, id, script, output string) {
		t.Helper()
		if got := mustCLI(t, d, "sandbox", "exec", id, script); got != output {
			t.Errorf("%s: got %q, want %q", script, got, output)
		}
	}
	t.Run("docker", func(t *testing.T) {
		script, err := os.ReadFile(filepath.Join("builtin", "docker.sh"))
		if err != nil {
			t.Fatal(err)
		}
		id := start(t, "docker")
		mustCLI(t, d, "sandbox", "cp", "/etc/ssl/certs/ca-certificates.crt", id+":/tmp/host-cas.pem") // to reach npm and PyPI wherever the host does
		mustCLI(t, d, "sandbox", "exec", id, "--", "bash", "-c", string(script))
		want(t, mustCLI(t, d, "sandbox", "fork", id), "docker exec app-client-1 wget -qO- web/page", "built")
	})
	t.Run("systemd", func(t *testing.T) {
		const query = "cd /; sudo -u postgres psql -tAc 'select 42'"
		id := start(t, "systemd")
		want(t, id, "systemctl is-system-running", "running")
		want(t, id, "sudo systemd-run --wait -Pq -u own -p User=user -p SetCredential=key:secret cat /run/credentials/own.service/key", "secret")
		want(t, id, "sudo apt-get install -qq postgresql >/dev/null && sudo systemctl start postgresql && "+query, "42")
		mustCLI(t, d, "sandbox", "pause", id)
		mustCLI(t, d, "sandbox", "resume", id)
		want(t, mustCLI(t, d, "sandbox", "fork", id), query+" && sudo systemctl restart 'postgresql@*-main' && "+query, "42\n42")
	})
}

// TestInterpreterOnContainers runs cells in containers, which boot the built-in template instead of restoring its kernels.
func TestInterpreterOnContainers(t *testing.T) {
	d := harness.Start(t, harness.ContainerFlags()...)
	here := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	mustCLI(t, d, "project", "engine", "default", "container")
	mustCLI(t, d, "template", "install", "code-interpreter-v1")
	runNode(t, here, d.Env(), "--test-name-pattern=Python returns|output arrives|figures have|current versions", filepath.Join("builtin", "interpreter.test.mjs"))
}

// TestOldBaseIsReplaced upgrades a daemon whose base is from Debian 12.
func TestOldBaseIsReplaced(t *testing.T) {
	const advice = "template install base --force"
	d := harness.New(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	d.Use(harness.Release(t, harness.Release03))
	d.Up()
	d.Use(harness.Binary(t))
	check := func(when, release string, advised bool) string {
		t.Helper()
		if out := mustCLI(t, d, "status"); strings.Contains(out, advice) != advised {
			t.Errorf("%s: want advice: %t, got:\n%s", when, advised, out)
		}
		id := mustCLI(t, d, "sandbox", "create")
		mustCLI(t, d, "sandbox", "exec", id, "grep "+release+" /etc/os-release")
		return id
	}
	for _, sources := range []string{harness.Debian, currentDebian} {
		d.Signal(syscall.SIGTERM)
		d.Flags[slices.Index(d.Flags, harness.Debian)] = sources
		d.Up()
		check(sources, "bookworm", sources == currentDebian)
	}
	mustCLI(t, d, strings.Fields(advice)...)
	mustCLI(t, d, "sandbox", "exec", check("after the installation", "trixie", false), "node -v && touch /usr/local/lib/x && http_proxy=p sudo -n printenv http_proxy")
}

// TestEvaluationHarness runs Docker, PostgreSQL, Redis and nginx from Debian's archive as services.
func TestEvaluationHarness(t *testing.T) {
	d := harness.Start(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	here := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	runNode(t, here, d.Env(), filepath.Join("builtin", "harness.test.mjs"))
}

// BenchmarkInterpreter reports the medians that builtin/bench.mjs measures, with and without a warm pool.
func BenchmarkInterpreter(b *testing.B) {
	d := harness.Start(b, currentDebian)
	harness.InstallPackages(b, filepath.Join(harness.Root(), "test", "e2e"))
	mustCLI(b, d, "template", "install", "code-interpreter-v1")
	measure := func(pool string) {
		cmd := exec.CommandContext(b.Context(), "node_modules/.bin/node", "builtin/bench.mjs")
		cmd.Env = d.Env()
		out, err := cmd.CombinedOutput()
		var medians map[string]float64
		if err != nil || json.Unmarshal(out, &medians) != nil {
			b.Fatalf("%v: %s", err, out)
		}
		for name, median := range medians {
			b.ReportMetric(median, pool+"-"+name)
		}
	}
	measure("warm")
	d.Signal(syscall.SIGTERM)
	d.Flags = append(d.Flags, "--pool-min", "0", "--pool-max", "0")
	d.Up()
	measure("cold")
}
