package gvisor

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// needHost skips a test that this host cannot run, or fails it if REQUIRE_HOSTS is set.
func needHost(tb testing.TB) {
	tb.Helper()
	if os.Geteuid() == 0 {
		return
	}
	if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only setting
		tb.Fatal("needs root")
	}
	tb.Skip("needs root")
}

// times is for long runs, such as go test ./internal/engine/gvisor -run 'ManySaves|LongLife' -timeout 1h -times 200.
var times = flag.Int("times", 1, "how many times as often the tests repeat that look for what is lost little by little")

// testEnv holds the directories and parent cgroup that the engines of one test share.
type testEnv struct {
	root, scratch, saves, parent string
	exe                          string // the sentry binary; empty means the test binary, if possible
	sentryBytes                  int64  // 0 means the default
}

func newTestEnv(tb testing.TB) testEnv {
	tb.Helper()
	return newTestEnvIn(tb, "")
}

// newTestEnvIn creates the test directories under parent, or under the default temporary directory if parent is empty.
func newTestEnvIn(tb testing.TB, parent string) testEnv {
	tb.Helper()
	needHost(tb)
	dir, err := os.MkdirTemp(parent, "gv") //nolint:usetesting // must be removed after Purge, and needs a short path
	if err != nil {
		tb.Fatal(err)
	}
	p := testEnv{
		root: filepath.Join(dir, "run"), scratch: filepath.Join(dir, "disk"), saves: filepath.Join(dir, "saves"),
		parent: "cloister-test-" + string(types.NewNodeID()),
	}
	for _, sub := range []string{p.scratch, p.saves} {
		if err := os.Mkdir(sub, 0o700); err != nil {
			tb.Fatal(err)
		}
	}
	tb.Cleanup(func() {
		if err := p.open(tb).Purge(context.Background()); err != nil {
			tb.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			tb.Error(err)
		}
	})
	return p
}

func (p testEnv) config(tb testing.TB) Config {
	tb.Helper()
	c := Config{Root: p.root, CgroupParent: p.parent, ExePath: p.exe, SentryBytes: p.sentryBytes}
	if ownSentry() {
		c.ExePath = built(tb, "sentry")
	}
	return c
}

func (p testEnv) open(tb testing.TB) *Engine {
	tb.Helper()
	e, err := New(p.config(tb))
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { e.StopPrestarted(context.Background()) }) // or the next test would find them
	return e
}

// spec returns a guest of the usual size that runs the test program with args.
func (p testEnv) spec(tb testing.TB, args ...string) engine.Spec {
	tb.Helper()
	return engine.Spec{
		ID: types.NewSandboxID("testno"), RootFS: guestImage(tb), ScratchDir: p.scratch,
		Args:   append([]string{"/guest"}, args...),
		Limits: types.Resources{MilliCPU: 1500, MemoryBytes: 512 << 20, DiskBytes: 1 << 30},
	}
}

func testContext(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	tb.Cleanup(cancel)
	return ctx
}

// helperArg is the only argument of a process that starts a guest for a test.
const helperArg = "start-elsewhere"

// helperRequest is a request to a helper process: start a guest, or save one.
type helperRequest struct {
	Config Config
	Spec   engine.Spec
	ID     types.SandboxID
	Save   *engine.SaveSpec
	// Park makes the helper prestart a sentry first and report it.
	Park bool
}

func (h helperRequest) do(e *Engine) error {
	if h.Park {
		if err := e.Prestart(context.Background(), h.Spec.Limits.MilliCPU); err != nil {
			return err
		}
		_, _ = fmt.Fprintln(os.Stdout, "parked!") // as below
	}
	if h.Save == nil {
		return e.Start(context.Background(), h.Spec)
	}
	_, err := e.Save(context.Background(), h.ID, *h.Save)
	return err
}

// maybeHelper is the entry point of the helper process. It runs the request on standard input, reports the result, and waits to be killed.
func maybeHelper() {
	if len(os.Args) != 2 || os.Args[1] != helperArg {
		return
	}
	var in helperRequest
	failed := make(chan error)
	go func() {
		if err := json.NewDecoder(os.Stdin).Decode(&in); err != nil {
			failed <- err
			return
		}
		e, err := New(in.Config)
		if err != nil {
			failed <- err
			return
		}
		if err := in.do(e); err != nil {
			failed <- err
			return
		}
		_, _ = fmt.Fprintln(os.Stdout, "started") // the test detects missing output
	}()
	_, _ = fmt.Fprintln(os.Stdout, <-failed) // as above
	os.Exit(1)                               //nolint:forbidigo // called by TestMain
}

// await polls until done returns true.
func await(tb testing.TB, what string, done func() bool) {
	tb.Helper()
	polltest.UntilWithin(tb, time.Minute, what, done)
}
