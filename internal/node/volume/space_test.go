package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// smallDisk returns a directory with a file system of its own.
func smallDisk(t *testing.T, size int64) string {
	t.Helper()
	at, dir := filepath.Join(t.TempDir(), "disk"), t.TempDir()
	if err := errors.Join(os.WriteFile(at, nil, 0o600), os.Truncate(at, size), runTool(t.Context(), "mkfs.ext4", "-q", "-F", at), runTool(t.Context(), "mount", "-o", "loop", at, dir)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// TestResizeWithoutSpace requests more than the disk has. A rejection, a failure or a crash must leave the volume and the disk unchanged.
func TestResizeWithoutSpace(t *testing.T) {
	needRoot(t)
	const mib = 1 << 20
	small := smallDisk(t, 128*mib)
	k := newTestManager(t)
	k.cfg.Dir = filepath.Join(small, "volumes")
	t.Cleanup(func() {
		if err := Unmount(k.cfg.Dir); err != nil {
			t.Error(err)
		}
	})
	id, files := k.sized(t, 32*mib, "")
	disk := filepath.Join(filepath.Dir(files), diskFile)
	used := func() int64 {
		var st unix.Statfs_t
		if err := unix.Statfs(small, &st); err != nil {
			t.Fatal(err)
		}
		return int64(st.Blocks-st.Bfree) * st.Bsize
	}
	before := used()
	same := func(when string) {
		t.Helper()
		info, err := os.Stat(disk)
		if err != nil || info.Size() != 32*mib || used() > before+mib {
			t.Errorf("%s: %v, %v; %d MiB in use, before %d", when, info, err, used()/mib, before/mib)
		}
	}
	resize := func() error {
		_, err := k.ResizeVolume(t.Context(), &agentv1.ResizeVolumeRequest{VolumeId: id, SizeBytes: 1 << 30})
		return err
	}
	if err := resize(); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("resize beyond the disk's size: %v", err)
	}
	same("refused")
	k.cfg.Disk = &testDisk{Disk: newTestDisk(), available: 1 << 40} // as if others took the space concurrently
	if err := resize(); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("resize after the free space was taken: %v", err)
	}
	same("failed")
	if err := errors.Join(unmountDisk(filepath.Dir(files)), os.Truncate(disk, 64*mib)); err != nil {
		t.Fatal(err)
	}
	k.cfg.Disk = newTestDisk()
	k = New(k.cfg)
	same("after a crash")
	if _, err := k.Files(t.Context(), types.VolumeID(id)); err != nil {
		t.Error(err)
	}
}

// TestExceedingVolumeSize checks that exceeding a volume's size is reported without host paths.
func TestExceedingVolumeSize(t *testing.T) {
	needRoot(t)
	k := newTestManager(t)
	t.Cleanup(func() {
		if err := Unmount(k.cfg.Dir); err != nil {
			t.Error(err)
		}
	})
	from, files := k.createTestVolume(t)
	if err := os.WriteFile(filepath.Join(files, "large"), make([]byte, 20<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	id := string(types.NewVolumeID())
	_, err := k.PutVolume(t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: id, SizeBytes: 16 << 20}, CopyOf: string(from)})
	if !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "16 MiB") {
		t.Errorf("clone into a volume that is too small: %v", err)
	}
	w := httptest.NewRecorder()
	k.Content(func(context.Context) bool { return true }).ServeHTTP(w,
		httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/volumes/"+id+"/file?path=new", bytes.NewReader(bytes.Repeat([]byte("x"), 20<<20))))
	if w.Code != http.StatusInsufficientStorage || w.Body.String() != "/new: no space left on device\n" {
		t.Errorf("an upload: %d %s", w.Code, w.Body)
	}
}

// TestInterruptedClone checks that a node that crashed while cloning a volume deletes the partial clone.
func TestInterruptedClone(t *testing.T) {
	k := newTestManager(t)
	from, _ := k.createTestVolume(t)
	var ids []types.VolumeID
	for range 2 {
		id := types.NewVolumeID()
		if _, err := k.PutVolume(t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: string(id)}, CopyOf: string(from)}); err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	if err := os.WriteFile(filepath.Join(k.cfg.Dir, string(ids[1]), unfinished), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	k = New(k.cfg)
	_, whole := k.Files(t.Context(), ids[0])
	if _, err := k.Files(t.Context(), ids[1]); whole != nil || !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("complete clone: %v; interrupted clone: %v", whole, err)
	}
}

// checkPreallocated checks that a disk has no holes, and is mounted so that the kernel punches none later.
func checkPreallocated(t *testing.T, k *Manager, id types.VolumeID, disk string) {
	t.Helper()
	files, err := k.Files(t.Context(), id)
	var file, inside unix.Stat_t
	succeed(t, err, unix.Stat(disk, &file), unix.Stat(files, &inside))
	options, err := os.ReadFile(fmt.Sprintf("/proc/fs/ext4/loop%d/options", unix.Minor(inside.Dev)))
	if file.Blocks*512 < file.Size || !strings.Contains(string(options), "noinit_itable") {
		t.Errorf("%d of %d bytes are allocated, with mount options %q, %v", file.Blocks*512, file.Size, options, err)
	}
}

func TestDiskStaysPreallocated(t *testing.T) {
	needRoot(t)
	k := newTestManager(t)
	t.Cleanup(func() { succeed(t, Unmount(k.cfg.Dir)) })
	id, _ := k.sized(t, 32<<20, "")
	_, err := k.ResizeVolume(t.Context(), &agentv1.ResizeVolumeRequest{VolumeId: id, SizeBytes: 256 << 20})
	succeed(t, err)
	checkPreallocated(t, k, types.VolumeID(id), filepath.Join(k.cfg.Dir, id, diskFile))
}

// TestResizeRejectsDiskMountedElsewhere keeps the file system mounted through a detached copy of its mount.
func TestResizeRejectsDiskMountedElsewhere(t *testing.T) {
	needRoot(t)
	k := newTestManager(t)
	t.Cleanup(func() { succeed(t, Unmount(k.cfg.Dir)) })
	id, files := k.sized(t, 32<<20, "")
	copied, err := unix.OpenTree(unix.AT_FDCWD, files, unix.OPEN_TREE_CLONE|unix.O_CLOEXEC)
	succeed(t, err)
	ask := &agentv1.ResizeVolumeRequest{VolumeId: id, SizeBytes: 64 << 20}
	if _, err := k.ResizeVolume(t.Context(), ask); err == nil || !strings.Contains(err.Error(), "still has its disk mounted") {
		t.Errorf("while it is mounted elsewhere: %v", err)
	}
	succeed(t, unix.Close(copied))
	_, err = k.ResizeVolume(t.Context(), ask)
	succeed(t, err)
}
