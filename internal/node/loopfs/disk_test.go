package loopfs

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestChooseStorage(t *testing.T) {
	for _, tc := range []struct {
		name, setting string
		has           dirState
		image         bool
		err           error
	}{
		{"new, auto", config.StorageAuto, dirState{}, false, nil},
		{"new, image", config.StorageImage, dirState{}, true, nil},
		{"new, dir", config.StorageDir, dirState{}, false, nil},
		{"plain, auto", config.StorageAuto, dirState{plain: true}, false, nil},
		{"plain, image", config.StorageImage, dirState{plain: true}, false, errdefs.ErrConflict},
		{"image, auto", config.StorageAuto, dirState{image: true}, true, nil},
		{"image, mounted", config.StorageImage, dirState{image: true, mounted: true}, true, nil},
		{"image, dir", config.StorageDir, dirState{image: true}, false, errdefs.ErrConflict},
		{"both", config.StorageAuto, dirState{image: true, plain: true}, false, errdefs.ErrConflict},
	} {
		t.Run(tc.name, func(t *testing.T) {
			image, err := choose(tc.setting, "/data", tc.has)
			if image != tc.image || !errors.Is(err, tc.err) {
				t.Errorf("got %v, %v; want %v, %v", image, err, tc.image, tc.err)
			}
		})
	}
}

// testStorage returns a Disk in a new data directory.
func testStorage(t *testing.T, size int64) Disk {
	t.Helper()
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only environment variable
			t.Fatal("this test needs root")
		}
		t.Skip("this test needs root")
	}
	dir, err := os.MkdirTemp("/var/tmp", "cloister-storage-") //nolint:usetesting // /tmp may be a tmpfs, and the test needs a disk
	if err != nil {
		t.Fatal(err)
	}
	s, err := Of(Settings{DataDir: dir, Size: size}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Unmount(s.node, unix.MNT_DETACH)
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return s
}

func use(t *testing.T, s Disk) {
	t.Helper()
	if err := s.create(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := s.open(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// clone makes a file and a clone of it in the node's directory.
func clone(t *testing.T, s Disk) {
	t.Helper()
	from, err := os.Create(filepath.Join(s.node, "from"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = from.Close() }()
	to, err := os.Create(filepath.Join(s.node, "to"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = to.Close() }()
	if _, err := from.Write(make([]byte, 1<<20)); err != nil {
		t.Fatal(err)
	}
	if err := unix.IoctlFileClone(int(to.Fd()), int(from.Fd())); err != nil {
		t.Errorf("clone a file: %v", err)
	}
}

// blocks returns a file's disk usage in bytes.
func blocks(t *testing.T, path string) int64 {
	t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		t.Fatal(err)
	}
	return st.Blocks * 512
}

// TestStorageImage follows one image through its lifecycle: create, reopen, remount after a reboot, grow and purge. Each subtest continues
// from the previous one.
func TestStorageImage(t *testing.T) {
	s := testStorage(t, 600<<20)
	use(t, s)
	clone(t, s)
	dev, err := attached(s.image)
	if err != nil || dev == nil {
		t.Fatalf("loop device: %v, %v", dev, err)
	}
	device := filepath.Base(dev.Name())
	if got, err := unix.IoctlGetInt(int(dev.Fd()), unix.BLKRAGET); got != readaheadSectors {
		t.Errorf("readahead of %d sectors, %v", got, err)
	}
	if err := dev.Close(); err != nil {
		t.Error(err)
	}
	t.Run("mounted once", func(t *testing.T) { mountedOnce(t, s) })
	t.Run("grows", func(t *testing.T) { grows(t, s) })
	t.Run("rejects invalid sizes", func(t *testing.T) {
		for size, want := range map[int64]error{600 << 20: errdefs.ErrInvalid, 1 << 60: errdefs.ErrExhausted} {
			s.size = size
			if err := s.open(t.Context()); !errors.Is(err, want) {
				t.Errorf("from 1000 to %d MiB: %v; want %v", size>>20, err, want)
			}
		}
	})
	t.Run("purged", func(t *testing.T) {
		if err := s.Purge(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(s.image); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the image: %v; want it gone", err)
		}
		if n := mounts(t, s.node); n != 0 {
			t.Errorf("still mounted %d times", n)
		}
		awaitDetached(t, device)
	})
}

// mountedOnce checks that an existing mount is reused and a missing one is created.
func mountedOnce(t *testing.T, s Disk) {
	t.Helper()
	for range 2 {
		if err := s.open(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := mounts(t, s.node); n != 1 {
			t.Errorf("mounted %d times; want once", n)
		}
		if _, err := os.Stat(filepath.Join(s.node, "to")); err != nil {
			t.Error(err)
		}
		if err := unix.Unmount(s.node, 0); err != nil {
			t.Fatal(err)
		}
	}
}

// grows enlarges the image twice: unmounted and mounted.
func grows(t *testing.T, s Disk) {
	t.Helper()
	before := int64(600 << 20)
	for _, mounted := range []bool{false, true} {
		if is, err := s.mounted(); err != nil || is != mounted {
			t.Errorf("mounted: %v, %v; want %v", is, err, mounted)
		}
		s.size = before + 200<<20
		if err := s.open(t.Context()); err != nil {
			t.Fatal(err)
		}
		var st unix.Statfs_t
		if err := unix.Statfs(s.node, &st); err != nil {
			t.Fatal(err)
		}
		if total := int64(st.Blocks) * st.Bsize; total < before {
			t.Errorf("the file system has %d MiB after it grew to %d MiB", total>>20, s.size>>20)
		}
		before = s.size
	}
}

// awaitDetached waits until a loop device has no file. The kernel detaches it after its last user, which may be a brief probe.
func awaitDetached(t *testing.T, name string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		back, err := os.ReadFile("/sys/block/" + name + "/loop/backing_file")
		if err != nil {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%s is still attached to %s", name, back)
		case <-tick.C:
		}
	}
}

// mounts counts the mounts at a directory.
func mounts(t *testing.T, dir string) int {
	t.Helper()
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(text), " "+dir+" ")
}

// TestStorageCreateIsAtomic makes each step of an image's creation fail.
func TestStorageCreateIsAtomic(t *testing.T) {
	t.Run("no mkfs", func(t *testing.T) {
		s := testStorage(t, 600<<20)
		t.Setenv("PATH", t.TempDir())
		if err := s.create(t.Context()); !errors.Is(err, errdefs.ErrUnsupported) {
			t.Errorf("create: %v; want ErrUnsupported", err)
		}
		empty(t, filepath.Dir(s.image))
	})
	t.Run("mkfs fails", func(t *testing.T) {
		s := testStorage(t, 600<<20)
		bin := t.TempDir()
		if err := os.WriteFile(filepath.Join(bin, "mkfs.xfs"), []byte("#!/bin/sh\necho it broke >&2; exit 1\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", bin+":"+os.Getenv("PATH")) //nolint:forbidigo // extends the test's PATH
		if err := s.create(t.Context()); err == nil {
			t.Error("create: no error")
		}
		empty(t, filepath.Dir(s.image))
	})
	t.Run("no XFS in the file", func(t *testing.T) {
		s := testStorage(t, 0)
		if err := makeSparse(s.image, 600<<20); err != nil {
			t.Fatal(err)
		}
		if err := s.open(t.Context()); err == nil {
			t.Error("open: no error")
		}
		if dev, err := attached(s.image); err != nil || dev != nil {
			t.Errorf("loop device: %v, %v; want none", dev, err)
		}
		s.OpenForPurge(t.Context())
		if err := errors.Join(s.Purge(t.Context()), os.Remove(s.node)); err != nil {
			t.Error(err)
		}
		empty(t, filepath.Dir(s.image))
	})
}

func empty(t *testing.T, dir string) {
	t.Helper()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%s: %v, %v; want it empty", dir, left, err)
	}
}

// TestStorageInAnotherNamespace mounts the image in a namespace that cannot see the first mount. Both must be the same file system.
func TestStorageInAnotherNamespace(t *testing.T) {
	s := testStorage(t, 600<<20)
	use(t, s)
	if err := os.WriteFile(filepath.Join(s.node, "file"), []byte("here"), 0o600); err != nil {
		t.Fatal(err)
	}
	script := `umount "$1" && exec "$2" -test.run '^TestStorageOpenOnce$' -test.v`
	cmd := exec.CommandContext(t.Context(), "unshare", "-m", "sh", "-ec", script, "sh", s.node, os.Args[0])
	cmd.Env = append(os.Environ(), onceVar+"="+filepath.Dir(s.image))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if text, err := os.ReadFile(filepath.Join(s.node, "file")); err != nil || string(text) != "from there" {
		t.Errorf("the file: %q, %v", text, err)
	}
}

// onceVar passes the data directory to TestStorageOpenOnce, which runs as a subprocess.
const onceVar = "CLOISTER_TEST_STORAGE"

func TestStorageOpenOnce(t *testing.T) {
	dir := os.Getenv(onceVar) //nolint:forbidigo // set by the parent test
	if dir == "" {
		return
	}
	s, err := Of(Settings{DataDir: dir}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.open(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(s.node, "file"), []byte("from there"), 0o600); err != nil {
		t.Fatal(err)
	}
}
