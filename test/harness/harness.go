// Package harness runs the real binary in tests. Each daemon has its own data directory, ports and address range.
//
// It needs root. When a test ends, the harness purges everything that its daemons own, even after a failure. It then fails the test if
// one of their processes remains.
package harness

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

// startTimeout limits the first start, which builds a template from distribution packages.
const startTimeout = 15 * time.Minute

// Root returns the root of the source tree, which is the nearest parent directory with a go.mod. It searches from the working directory
// because -trimpath removes source paths from the binary.
func Root() string {
	dir, err := os.Getwd()
	for err == nil && dir != "/" {
		if _, missing := os.Stat(filepath.Join(dir, "go.mod")); missing == nil {
			return dir
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

// Binary returns the path of the binary under test: $TEST_BINARY, or else bin/cloister.
func Binary(tb testing.TB) string {
	tb.Helper()
	path := os.Getenv("TEST_BINARY") //nolint:forbidigo // selects another build
	if path == "" {
		path = filepath.Join(Root(), "bin", "cloister")
	}
	if _, err := os.Stat(path); err != nil { //nolint:gosec // the path is the caller's choice
		tb.Fatalf("%v: run `make build` first", err)
	}
	return path
}

// NeedRoot skips the test unless it runs as root. With REQUIRE_HOSTS=1, it fails the test instead.
func NeedRoot(tb testing.TB) {
	tb.Helper()
	if os.Geteuid() == 0 {
		useCheapDefaults(tb)
		return
	}
	if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // a setting of the tests
		tb.Fatal("this test needs root")
	}
	tb.Skip("this test needs root")
}

// useCheapDefaults changes two settings of the test's daemons, unless a flag or the environment sets them. The default storage depends on
// the host's disk and takes 12 GiB per daemon, and each node would prestart four sentries. Benchmarks keep the product's defaults.
func useCheapDefaults(tb testing.TB) {
	tb.Helper()
	if _, benchmark := tb.(*testing.B); benchmark {
		return
	}
	for name, value := range map[string]string{"CLOISTER_STORAGE": "dir", "CLOISTER_PARKED_SENTRIES": "1"} {
		if err := os.Setenv(name, cmp.Or(os.Getenv(name), value)); err != nil { //nolint:usetesting,forbidigo // Setenv of a test excludes parallel subtests
			tb.Fatal(err)
		}
	}
}

// Daemon is a `cloister up` process that belongs to a test.
type Daemon struct {
	Dir, APIURL, ProxyURL string
	// Key is the admin key. It is set once the daemon is ready.
	Key string
	// Flags are passed to every start.
	Flags []string

	tb     testing.TB
	binary string
	cmd    *exec.Cmd
	log    string

	mu      sync.Mutex
	clients map[[2]string]*client.Client // by address and key
}

// Debian is the flag that selects the real base template, which has Python and git and takes seconds to pack.
const Debian = "--base-sources=debian:bookworm"

// New prepares a daemon without starting it. The given flags override the harness's own. The default template is a TinyTree
// unless the flags set --base-sources.
func New(tb testing.TB, flags ...string) *Daemon {
	tb.Helper()
	NeedRoot(tb)
	dir, err := os.MkdirTemp("/var/tmp", "cloister-test-") //nolint:usetesting // /tmp may be a tmpfs
	if err != nil {
		tb.Fatal(err)
	}
	api, proxy := FreeAddr(tb), FreeAddr(tb)
	d := &Daemon{Dir: dir, APIURL: "http://" + api, ProxyURL: "http://" + proxy, tb: tb, binary: Binary(tb), log: filepath.Join(dir, "test.log"), clients: map[[2]string]*client.Client{}}
	d.Flags = slices.Concat([]string{
		"--data-dir", filepath.Join(dir, "data"), "--api-addr", api, "--proxy-addr", proxy,
		"--network-range", FreeRange(tb),
		"--cache-dir", cacheDir(tb), "--log-level", "debug",
	}, smallPool(tb), flags)
	if !slices.ContainsFunc(flags, func(flag string) bool { return strings.HasPrefix(flag, "--base-sources") }) {
		d.Flags = append(d.Flags, "--base-sources", "dir:"+TinyTree(tb))
	}
	tb.Cleanup(d.purge)
	return d
}

// smallPool returns flags for a warm pool that is cheap to fill. Benchmarks keep the product's defaults.
func smallPool(tb testing.TB) []string {
	tb.Helper()
	if _, benchmark := tb.(*testing.B); benchmark {
		return nil
	}
	return []string{"--pool-min", "1", "--pool-max", "2"}
}

// daemonEnviron disables resident guests, so that every resume tests a checkpoint, the slow second build of base, and the second copy of
// each template, so that a test decides which nodes have an image. It lets projects share a node without KVM.
// A flag would stop version 0.1.
func daemonEnviron() []string {
	return append([]string{"CLOISTER_STANDING_GUESTS=0", "CLOISTER_BASE_TOOLS=false", "CLOISTER_TEMPLATE_PLACEMENT=on_demand", "CLOISTER_REQUIRE_KVM=false"}, os.Environ()...)
}

// cacheDir returns a directory that outlives the tests, so that distribution packages are downloaded only once.
func cacheDir(tb testing.TB) string {
	tb.Helper()
	dir, err := os.UserCacheDir()
	if err != nil {
		dir = "/var/cache"
	}
	return filepath.Join(dir, "cloister")
}

// Start starts a daemon and waits until it is ready.
func Start(tb testing.TB, flags ...string) *Daemon {
	tb.Helper()
	d := New(tb, flags...)
	d.Up()
	return d
}

// DataDir returns the daemon's data directory.
func (d *Daemon) DataDir() string { return filepath.Join(d.Dir, "data") }

// PID returns the process ID of the running daemon.
func (d *Daemon) PID() int { return d.cmd.Process.Pid }

// Up starts the daemon and waits until it is ready.
func (d *Daemon) Up() {
	d.tb.Helper()
	log, err := os.OpenFile(d.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		d.tb.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	out, in, err := os.Pipe()
	if err != nil {
		d.tb.Fatal(err)
	}
	defer func() { _ = out.Close() }()
	d.cmd = exec.Command(d.binary, append([]string{"up", "-o", "json"}, d.Flags...)...) //nolint:gosec,noctx // our own binary, which outlives the call
	d.cmd.Stdout, d.cmd.Stderr, d.cmd.Env = in, log, daemonEnviron()
	if err := d.cmd.Start(); err != nil {
		d.tb.Fatal(err)
	}
	_ = in.Close()
	timer := time.AfterFunc(startTimeout, func() { _ = d.cmd.Process.Kill() })
	defer timer.Stop()
	var ready struct {
		KeyFile string `json:"key_file"`
	}
	if err := json.NewDecoder(out).Decode(&ready); err != nil {
		_ = d.cmd.Wait()
		d.tb.Fatalf("the daemon did not become ready: %v\n%s", err, d.Log())
	}
	key, err := os.ReadFile(ready.KeyFile)
	if err != nil {
		d.tb.Fatal(err)
	}
	d.Key = strings.TrimSpace(string(key))
}

// Running reports whether Up was called without a later Signal. It does not detect a crash.
func (d *Daemon) Running() bool { return d.cmd != nil }

// Signal sends a signal to the daemon and waits for it to exit.
func (d *Daemon) Signal(sig os.Signal) {
	d.tb.Helper()
	if err := d.cmd.Process.Signal(sig); err != nil {
		d.tb.Fatal(err)
	}
	_ = d.cmd.Wait() // the exit status does not matter
	d.cmd = nil
}

// Log returns the last 64 KiB of the daemon's log.
func (d *Daemon) Log() string {
	const most = 64 << 10
	text, err := os.ReadFile(d.log)
	if err != nil {
		return err.Error()
	}
	return string(text[max(len(text)-most, 0):])
}

// Client returns a client with the admin key. Clients are cached by address and key, so that repeated calls do not leak connections.
func (d *Daemon) Client() *client.Client {
	of := [2]string{d.APIURL, d.Key}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.clients[of] == nil {
		d.clients[of] = client.New(d.APIURL, d.Key)
	}
	return d.clients[of]
}

// CLI runs a CLI command against the daemon and returns its standard output and exit code.
func (d *Daemon) CLI(ctx context.Context, args ...string) (string, int) {
	d.tb.Helper()
	var out, errOut bytes.Buffer
	cmd := exec.CommandContext(ctx, d.binary, append([]string{"--data-dir", d.DataDir()}, args...)...) //nolint:gosec // our own binary
	cmd.Stdout, cmd.Stderr = &out, &errOut
	err := cmd.Run()
	if cmd.ProcessState == nil {
		d.tb.Fatalf("run cloister %v: %v", args, err)
	}
	if errOut.Len() > 0 {
		d.tb.Logf("cloister %v: %s", args, errOut.Bytes())
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

// Env returns an environment that points the E2B SDKs at the daemon.
func (d *Daemon) Env() []string {
	return append(os.Environ(), "E2B_API_URL="+d.APIURL, "E2B_SANDBOX_URL="+d.ProxyURL, "E2B_VOLUME_API_URL="+d.APIURL, "E2B_API_KEY="+d.Key,
		"CLOISTER_BINARY="+d.binary, "CLOISTER_DATA_DIR="+d.DataDir())
}

func (d *Daemon) purge() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if d.tb.Failed() {
		d.tb.Logf("end of the daemon's log:\n%s", d.Log())
	}
	args := append([]string{"down", "--purge", "--force"}, d.Flags...)
	if out, err := exec.CommandContext(ctx, d.binary, args...).CombinedOutput(); err != nil { //nolint:gosec // our own binary
		d.tb.Errorf("purge: %v\n%s", err, out)
	}
	if d.cmd != nil {
		_ = d.cmd.Process.Kill()
		_ = d.cmd.Wait()
	}
	checkLeaks(d.tb, leakTimeout, []string{d.Dir}, nil)
	unmount(d.tb, d.DataDir())
	if err := os.RemoveAll(d.Dir); err != nil {
		d.tb.Error(err)
	}
}
