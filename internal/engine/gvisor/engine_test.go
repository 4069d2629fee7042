package gvisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/enginetest"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

func TestEngine(t *testing.T) {
	testEngine(t, func(e *Engine) engine.Engine { return e })
}

// TestEngineParked runs the conformance suite with a sentry prestarted before each start.
func TestEngineParked(t *testing.T) {
	testEngine(t, func(e *Engine) engine.Engine { return alwaysPrestarted{e} })
}

// alwaysPrestarted prestarts a sentry before each start.
type alwaysPrestarted struct{ *Engine }

func (e alwaysPrestarted) Start(ctx context.Context, spec engine.Spec) error {
	if err := e.Prestart(ctx, spec.Limits.MilliCPU); err != nil {
		return err
	}
	defer e.StopPrestarted(context.WithoutCancel(ctx)) // in case the start did not use it
	return e.Engine.Start(ctx, spec)
}

func testEngine(t *testing.T, with func(*Engine) engine.Engine) {
	t.Helper()
	enginetest.Run(t, func(t *testing.T) enginetest.Host {
		t.Helper()
		p, wires := newTestEnv(t), wires{}
		return enginetest.Host{
			Open:        func(t *testing.T) engine.Engine { t.Helper(); return with(p.open(t)) },
			IdleSpec:    func(t *testing.T) engine.Spec { t.Helper(); return p.spec(t, "sleep") },
			ExitingSpec: func(t *testing.T, code int) engine.Spec { t.Helper(); return p.spec(t, "exit", strconv.Itoa(code)) },
			BrokenSpec: func(t *testing.T) engine.Spec {
				t.Helper()
				s := p.spec(t)
				s.Args = []string{"/no-such-program"}
				return s
			},
			Leaked: p.leakedResources,
			StatefulSpec: func(t *testing.T) engine.Spec {
				t.Helper()
				return wires.attach(t, p.spec(t, "serve", fmt.Sprintf(":%d", guestPort)))
			},
			RestoreSpec: func(t *testing.T, s engine.Spec, checkpoint string) engine.Spec {
				t.Helper()
				s.ID, s.Checkpoint = types.NewSandboxID("testno"), checkpoint
				return wires.attach(t, s)
			},
			Put: func(t *testing.T, s engine.Spec, memory, file string) {
				t.Helper()
				wires[s.ID].ask(t, "keep "+memory)
				wires[s.ID].ask(t, "put /kept "+file)
			},
			Get: func(t *testing.T, s engine.Spec) (string, string) {
				t.Helper()
				return wires[s.ID].ask(t, "kept"), wires[s.ID].ask(t, "cat /kept")
			},
			Write: func(t *testing.T, s engine.Spec, path, text string) error {
				t.Helper()
				if got := wires[s.ID].ask(t, "put "+path+" "+text); got != "<nil>" {
					return errors.New(got)
				}
				return nil
			},
			Read: func(t *testing.T, s engine.Spec, path string) (string, error) {
				t.Helper()
				return wires[s.ID].ask(t, "cat "+path), nil
			},
			Age: func(t *testing.T, checkpoint string) {
				t.Helper()
				path := filepath.Join(checkpoint, manifestFile)
				raw, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				raw = bytes.Replace(raw, []byte(moduleVersion()), []byte("v0.0.0"), 1)
				if bytes.Contains(raw, []byte(`"kind":"files"`)) { // any gVisor version reads those, but not any format
					raw = bytes.Replace(raw, []byte(`"format":1`), []byte(`"format":2`), 1)
				}
				if err := os.WriteFile(path, raw, fileMode); err != nil {
					t.Fatal(err)
				}
			},
		}
	})
}

// wires holds the networks of one test's guests.
type wires map[types.SandboxID]wire

// attach gives a guest its own network.
func (ws wires) attach(t *testing.T, s engine.Spec) engine.Spec {
	t.Helper()
	ws[s.ID] = newWireAt(t, len(ws))
	s.NetNS = ws[s.ID].path
	return s
}

// leakedResources returns the files, cgroups and processes that the guests of p left on the host.
func (p testEnv) leakedResources(t *testing.T) []string {
	t.Helper()
	return append(p.filesAndCgroups(t), awaitDescendants(0)...)
}

func (p testEnv) filesAndCgroups(t *testing.T) []string {
	t.Helper()
	var out []string
	for _, dir := range []string{p.root, p.scratch, p.saves} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if e.Name() != crashDir { // the traces outlive their guests
				out = append(out, filepath.Join(dir, e.Name()))
			}
		}
	}
	for _, parent := range p.open(t).cgroups.Parents() {
		entries, err := os.ReadDir(parent)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if e.IsDir() {
				out = append(out, filepath.Join(parent, e.Name()))
			}
		}
	}
	return out
}

// descendants returns the unreaped descendants of this process, except launchers.
func descendants() []string {
	var out []string
	for _, pid := range cgroup.Descendants(os.Getpid()) {
		raw, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "comm"))
		if err == nil && string(raw) != sentryproto.LauncherName+"\n" {
			out = append(out, "process "+strconv.Itoa(pid)+" "+string(raw))
		}
	}
	return out
}

// awaitDescendants is descendants, but gives launchers time to reap processes while there are more than limit.
func awaitDescendants(limit int) []string {
	for end := time.Now().Add(5 * time.Second); ; <-time.After(10 * time.Millisecond) {
		if all := descendants(); len(all) <= limit || time.Now().After(end) {
			return all
		}
	}
}
