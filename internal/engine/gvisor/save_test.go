package gvisor

import (
	"fmt"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// plainLimits are those of the guests whose size does not matter.
func plainLimits() types.Resources {
	return types.Resources{MilliCPU: 2000, MemoryBytes: 256 << 20, DiskBytes: 512 << 20}
}

// save saves a guest into a new directory.
func (p testEnv) save(tb testing.TB, e *Engine, id types.SandboxID, spec engine.SaveSpec) (string, engine.Saved) {
	tb.Helper()
	dir, err := os.MkdirTemp(p.saves, "") //nolint:usetesting // on the file system under test
	if err != nil {
		tb.Fatal(err)
	}
	spec.Dir = dir
	saved, err := e.Save(testContext(tb), id, spec)
	if err != nil {
		tb.Fatalf("save: %v", err)
	}
	return dir, saved
}

// servingIn starts a guest that serves commands on link n.
func (p testEnv) servingIn(tb testing.TB, e *Engine, n int) (engine.Spec, wire) {
	tb.Helper()
	w := newWireAt(tb, n)
	s := p.spec(tb, "serve", fmt.Sprintf(":%d", guestPort))
	s.NetNS, s.Hostname, s.Limits = w.path, "box-1", plainLimits()
	if err := e.Start(testContext(tb), s); err != nil {
		tb.Fatal(err)
	}
	return s, w
}

// startRestored restores a guest with spec s from the checkpoint in dir, on link n.
func (p testEnv) startRestored(tb testing.TB, e *Engine, s engine.Spec, dir string, n int) (engine.Spec, wire) {
	tb.Helper()
	w := newWireAt(tb, n)
	s.ID, s.NetNS, s.Checkpoint = types.NewSandboxID("testno"), w.path, dir
	if err := e.Start(testContext(tb), s); err != nil {
		tb.Fatalf("start from %s: %v", dir, err)
	}
	return s, w
}

// disks runs a test on file systems with and without reflinks.
func disks(t *testing.T, f func(t *testing.T, p testEnv, sharing bool)) {
	t.Helper()
	t.Run("copied", func(t *testing.T) { f(t, newTestEnv(t), false) })
	t.Run("shared", func(t *testing.T) { f(t, newTestEnvIn(t, reflinkDisk(t, 1<<30)), true) })
}

func TestSaveKeepsWhatThereWas(t *testing.T) {
	disks(t, func(t *testing.T, p testEnv, sharing bool) {
		t.Helper()
		for _, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles} {
			t.Run(string(kind), func(t *testing.T) {
				const size = 16 << 20
				e := p.open(t)
				s, w := p.servingIn(t, e, 0)
				w.ask(t, fmt.Sprintf("write /tmp/a %d", size))
				dir, saved := p.save(t, e, s.ID, engine.SaveSpec{Kind: kind})
				t.Logf("%+v", saved)
				if sharing && (saved.SharedBytes < size || saved.Bytes > size) || !sharing && (saved.SharedBytes != 0 || saved.Bytes < size) {
					t.Errorf("sharing is %t: got %+v", sharing, saved)
				}
				sum := w.ask(t, "sum /tmp/a")
				w.ask(t, "write /tmp/a 4096") // later than the save
				if err := e.Stop(testContext(t), s.ID); err != nil {
					t.Fatal(err)
				}
				for n := 1; n < 3; n++ {
					r, w := p.startRestored(t, e, s, dir, n)
					if got := w.ask(t, "sum /tmp/a"); got != sum {
						t.Errorf("guest %d: got %s, want %s", n, got, sum)
					}
					st, err := e.Stats(testContext(t), r.ID)
					if err != nil || st.DiskBytes < size || st.MemoryBytes <= 0 || st.MemoryBytes > 64<<20 {
						t.Errorf("got %+v, %v", st, err)
					}
					w.ask(t, "write /tmp/a 8192")
				}
			})
		}
	})
}

func TestSavedFilesRetainNanoseconds(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).withFiles(300)
	g.want("put /tmp/file text", "<nil>")
	g.want("symlink file /tmp/link", "<nil>")
	saved, _ := g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	from, extracted := g.spec, t.TempDir()
	from.ID, from.Checkpoint = types.NewSandboxID("testno"), g.snapshot()
	_, err := g.e.ExtractFiles(testContext(t), from, extracted)
	g.check(err)
	for _, dir := range []string{saved, extracted} {
		booted := g.clone(dir)
		for _, path := range []string{"/p", "/tmp/file", "/tmp/link"} {
			booted.want("modified "+path, g.ask("modified "+path))
		}
	}
}
