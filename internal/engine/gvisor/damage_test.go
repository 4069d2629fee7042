package gvisor

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// TestDamage flips single bits in a checkpoint.
func TestDamage(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	w.ask(t, "write /tmp/a 100000")
	s.NetNS = ""
	for _, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles} {
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: kind})
		for _, name := range append(kindFiles(kind), manifestFile) {
			t.Run(string(kind)+"/"+name, func(t *testing.T) { flipEach(t, p, s, dir, name) })
		}
		t.Run(string(kind)+"/whole again", func(t *testing.T) {
			if err := p.startAgain(t, s, dir); err != nil {
				t.Error(err)
			}
		})
	}
}

// startAgain starts a guest from a checkpoint, and stops it. It checks that a failure leaves nothing.
func (p testEnv) startAgain(t *testing.T, s engine.Spec, dir string) error {
	t.Helper()
	e := p.open(t)
	files, processes := len(p.filesAndCgroups(t)), len(descendants())
	s.ID, s.Checkpoint = types.NewSandboxID("testno"), dir
	err := e.Start(testContext(t), s)
	if err == nil {
		if err := e.Stop(testContext(t), s.ID); err != nil {
			t.Error(err)
		}
	}
	if left := append(p.filesAndCgroups(t), awaitDescendants(processes)...); len(left) != files+processes {
		t.Errorf("left: %v", left)
	}
	return err
}

// flipEach flips one bit at the start, middle and end of a file, one at a time.
func flipEach(t *testing.T, p testEnv, s engine.Spec, dir, name string) {
	t.Helper()
	path := filepath.Join(dir, name)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []int{0, len(whole) / 2, len(whole) - 1} {
		damaged := append([]byte(nil), whole...)
		damaged[at] ^= 0x10
		if err := os.WriteFile(path, damaged, fileMode); err != nil {
			t.Fatal(err)
		}
		err := p.startAgain(t, s, dir)
		switch name {
		case checkpointfiles.PagesFileName: // guest memory: the guest may never read the bit
		case manifestFile: // the bit may have no effect
		default:
			if !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("bit at %d of %d: got %v, want ErrInvalid", at, len(whole), err)
			}
			fixChecksum(t, dir, name)
			t.Logf("with a checksum to match: %v", p.startAgain(t, s, dir))
		}
		if err := os.WriteFile(path, whole, fileMode); err != nil {
			t.Fatal(err)
		}
		if name != manifestFile {
			fixChecksum(t, dir, name)
		}
	}
}

// fixChecksum updates the manifest's checksum to match a file.
func fixChecksum(t *testing.T, dir, name string) {
	t.Helper()
	m, err := readManifest(dir)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	entry := m.Files[name]
	if entry.CRC32C, err = sum(f, name); err != nil {
		t.Fatal(err)
	}
	m.Files[name] = entry
	raw, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, manifestFile), raw, fileMode); err != nil {
		t.Fatal(err)
	}
}
