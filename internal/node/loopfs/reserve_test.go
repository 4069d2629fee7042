package loopfs

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// TestFullHostDiskLosesNothing fills the disk below an image. A write that the image accepts must survive a remount.
func TestFullHostDiskLosesNothing(t *testing.T) {
	s := testStorage(t, minImageBytes)
	dir, file := filepath.Dir(s.image), filepath.Join(s.node, "file")
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=520m"); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()
	use(t, s)
	if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 520<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	want := bytes.Repeat([]byte("data"), 4<<20)
	if err := errors.Join(os.WriteFile(file, want, 0o600), s.close(t.Context()), s.open(t.Context())); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has changed: %d bytes, %v", len(got), err)
	}
	if free, err := FreeForNode(Settings{DataDir: dir}); err != nil || free < minImageBytes/2 {
		t.Errorf("free for the node: %d bytes, %v; want the image's free space", free, err)
	}
}

// trim runs fstrim, and waits for its holes. XFS submits the discards without waiting for them.
func trim(t *testing.T, s Disk) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), "fstrim", s.node).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	dev, err := attached(s.image)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dev.Close() }()
	status, err := unix.IoctlLoopGetStatus64(int(dev.Fd()))
	if err == nil {
		err = unix.IoctlLoopSetStatus64(int(dev.Fd()), status) // drains the device's queue
	}
	if err != nil {
		t.Fatalf("drain %s: %v", dev.Name(), err)
	}
	if exposed(filepath.Dir(s.image)) == 0 {
		t.Fatal("fstrim punched no holes")
	}
}

func TestSparseImageIsAllocated(t *testing.T) {
	s := testStorage(t, minImageBytes)
	use(t, s)
	trim(t, s)
	if err := s.close(t.Context()); err != nil || blocks(t, s.image) > minImageBytes/2 {
		t.Fatalf("a trimmed image has %d bytes: %v", blocks(t, s.image), err)
	}
	if err := s.open(t.Context()); err != nil || blocks(t, s.image) < minImageBytes {
		t.Errorf("a reopened image has %d bytes: %v", blocks(t, s.image), err)
	}
}
