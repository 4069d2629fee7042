package volume

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim/claimtest"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// testDisk is a disk without a reserve. Its fields replace the results of its methods, unless they are zero.
type testDisk struct {
	Disk

	limit               *claimtest.Limit
	available, growable int64
}

func newTestDisk() *testDisk { return &testDisk{Disk: pressure.NewDisk(pressure.DiskConfig{})} }

func (d *testDisk) WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func()) {
	if d.limit == nil {
		return d.Disk.WithClaim(ctx, p)
	}
	return diskclaim.With(ctx, d.limit), func() {}
}

func (d *testDisk) Available(dir string) (int64, error) {
	if d.available == 0 {
		return d.Disk.Available(dir)
	}
	return d.available, nil
}

func (d *testDisk) Growable() int64 { return d.growable }

// limitTo admits a number of bytes for all projects.
func (k *Manager) limitTo(bytes int64) *testDisk {
	d := newTestDisk()
	d.limit, k.cfg.Disk = &claimtest.Limit{}, d
	d.limit.Left.Store(bytes)
	return d
}

func TestRestoreIsAdmitted(t *testing.T) {
	_, host := bucketOf(t)
	one, two, id, ctx := host("one"), host("two"), types.NewVolumeID(), t.Context()
	if err := one.put(ctx, inBucket(id, 0), false); err != nil {
		t.Fatal(err)
	}
	files, err := one.Files(ctx, id)
	if err := errors.Join(err, os.WriteFile(filepath.Join(files, "large"), []byte(strings.Repeat("x", 1<<20)), 0o600)); err != nil {
		t.Fatal(err)
	}
	one.runDueBackup(t)
	two.limitTo(512 << 10)
	if _, err := two.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: inBucket(id, 1), Made: true, Recover: true}); err == nil || !strings.Contains(err.Error(), claimtest.ErrRefused.Error()) {
		t.Errorf("restore: %v; want a refusal", err)
	}
	if _, err := two.Files(ctx, id); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("the refused volume has files: %v", err)
	}
	two.limitTo(2 << 20)
	if _, err := two.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: inBucket(id, 2), Made: true, Recover: true}); err != nil {
		t.Errorf("restore with enough space: %v", err)
	}
}

// TestUploadBesideTheStorageImage uploads to the file system of the data directory, while the node's directory is on another.
func TestUploadBesideTheStorageImage(t *testing.T) {
	inside, err := os.MkdirTemp("/dev/shm", "volumes") //nolint:usetesting // on another file system than the test's directory
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(inside) })
	_, host := bucketOf(t)
	k, id, beside := host("one"), types.NewVolumeID(), t.TempDir()
	k.cfg.Dir, k.cfg.DataDir, k.cfg.Dirs = inside, t.TempDir(), []string{beside}
	v := inBucket(id, 0)
	v.Storage.Parameters = map[string]string{"dir": beside}
	if err := k.put(t.Context(), v, false); err != nil {
		t.Fatal(err)
	}
	disk := k.limitTo(0)
	for growable, refused := range map[int64]bool{0: false, 1 << 30: true} {
		disk.growable = growable
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/volumes/"+string(id)+"/file?path=a&force=true", strings.NewReader("data"))
		if k.Content(func(context.Context) bool { return true }).ServeHTTP(w, r); refused && w.Code != http.StatusInsufficientStorage || !refused && w.Code >= http.StatusBadRequest {
			t.Errorf("the image can grow by %d bytes: status %d: %s", growable, w.Code, w.Body)
		}
	}
}
