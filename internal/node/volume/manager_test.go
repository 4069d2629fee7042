package volume

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func newTestManager(t *testing.T) *Manager {
	t.Helper()
	return New(Config{Node: "aaaaaa", Dir: filepath.Join(t.TempDir(), "volumes"), Disk: newTestDisk(), Log: slog.New(slog.DiscardHandler)})
}

func (k *Manager) createTestVolume(t *testing.T) (id types.VolumeID, files string) {
	t.Helper()
	id = types.NewVolumeID()
	if _, err := k.PutVolume(t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: string(id)}}); err != nil {
		t.Fatal(err)
	}
	files, err := k.Files(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	return id, files
}

// TestManager creates a volume, repeatedly and concurrently, and removes it.
func TestManager(t *testing.T) {
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	if err := os.WriteFile(filepath.Join(files, "kept"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(files)
	if err != nil || info.Mode().Perm() != openMode {
		t.Errorf("the volume is not writable by sandbox users: %v, %v", info, err)
	}
	if err := k.put(t.Context(), &agentv1.Volume{Id: string(id)}, false); err != nil {
		t.Errorf("repeated put: %v", err)
	}
	if _, err := os.Stat(filepath.Join(files, "kept")); err != nil {
		t.Errorf("file after the repeated put: %v", err)
	}
	for range 2 {
		if _, err := k.RemoveVolume(t.Context(), &agentv1.RemoveVolumeRequest{VolumeId: string(id)}); err != nil {
			t.Error(err)
		}
		if _, err := k.Files(t.Context(), id); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("a removed volume: %v", err)
		}
	}
	k.sweep(t.Context())
	if left, err := os.ReadDir(k.cfg.Dir); err != nil || len(left) > 0 {
		t.Errorf("%v is left, %v", left, err)
	}
}

func TestManagerConcurrentUse(t *testing.T) {
	k, id := newTestManager(t), types.NewVolumeID()
	var all sync.WaitGroup
	for range 16 {
		all.Go(func() {
			if err := k.put(t.Context(), &agentv1.Volume{Id: string(id)}, false); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if left, err := os.ReadDir(k.cfg.Dir); err != nil || len(left) != 1 {
		t.Errorf("%v, %v; want only the volume", left, err)
	}
}

func TestManagerRejectsInvalidInput(t *testing.T) {
	k := newTestManager(t)
	for _, id := range []types.VolumeID{"", "..", "vol_", "vol_/../../../../../etc", "vol_AAAAAAAAAAAAAAAAAAAA"} {
		if _, err := k.Files(t.Context(), id); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("%q: %v", id, err)
		}
		if err := k.put(t.Context(), &agentv1.Volume{Id: string(id)}, false); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: %v", id, err)
		}
	}
	if err := New(Config{}).put(t.Context(), &agentv1.Volume{Id: string(types.NewVolumeID())}, false); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("without a directory: %v", err)
	}
}
