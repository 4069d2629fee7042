package loopfs

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// isolateMounts gives the test a mount namespace. Otherwise a namespace that another test creates could keep a crashed file system alive.
func isolateMounts(t *testing.T) {
	t.Helper()
	runtime.LockOSThread() // the thread ends with the test
	if err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")); err != nil {
		t.Fatal(err)
	}
}

// crash stops the file system after it has written its log, and unmounts it.
func crash(t *testing.T, s Disk) {
	t.Helper()
	const ioctlGoingDown, flushLog = 0x8004587d, 1
	dir, err := os.Open(s.node)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), ioctlGoingDown, flushLog), dir.Close(), unix.Unmount(s.node, 0)); err != nil {
		t.Fatal(err)
	}
}

// spread appends new files in each allocation group to files. Each contains its path.
func spread(t *testing.T, s Disk, files []string) []string {
	t.Helper()
	for range 10 { // each directory goes into the next group
		name := filepath.Join(s.node, strconv.Itoa(len(files)), "file")
		if err := errors.Join(os.Mkdir(filepath.Dir(name), 0o700), durable.Write(name, []byte(name), 0o600)); err != nil {
			t.Fatal(err)
		}
		files = append(files, name)
	}
	return files
}

// TestCrashAfterGrowth mounts an image whose last growths are only in its log. test/powercut also runs it on Debian's kernel.
func TestCrashAfterGrowth(t *testing.T) {
	for name, tc := range map[string]struct {
		growths []int64
		unused  int64 // by which only the file has grown
	}{
		"one growth":          {growths: []int64{512 << 20}},
		"several growths":     {growths: []int64{512 << 20, 64 << 20, 384 << 20}},
		"an interrupted last": {growths: []int64{320 << 20, 320 << 20}, unused: 576 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			s := testStorage(t, minImageBytes)
			isolateMounts(t)
			use(t, s)
			var files []string
			for _, more := range tc.growths {
				s.size += more
				if err := errors.Join(s.enlarge(), s.updateCapacity(), runTool(t.Context(), "xfs_growfs", "-d", s.node)); err != nil {
					t.Fatal(err)
				}
				files = spread(t, s, files)
			}
			crash(t, s)
			s.size += tc.unused
			if err := s.open(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, name := range spread(t, s, files) {
				if text, err := os.ReadFile(name); err != nil || string(text) != name {
					t.Errorf("%s has %q, %v", name, text, err)
				}
			}
			if err := errors.Join(s.close(t.Context()), runTool(t.Context(), "xfs_repair", "-n", "-f", s.image)); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestGrowthWritesTheSuperblock(t *testing.T) {
	s := testStorage(t, minImageBytes)
	use(t, s)
	s.size *= 2
	if err := s.open(t.Context()); err != nil {
		t.Fatal(err)
	}
	if b, err := s.readSuperblock(); err != nil || b.blocks() != 2*minImageBytes/loopBlock {
		t.Errorf("the superblock records %d blocks, %v", b.blocks(), err)
	}
}

func TestDamagedImageKeepsItsSuperblock(t *testing.T) {
	s := testStorage(t, minImageBytes)
	if err := errors.Join(s.create(t.Context()), runTool(t.Context(), "xfs_db", "-x", "-c", "sb 0", "-c", "write -d inodelog 3", s.image)); err != nil {
		t.Fatal(err)
	}
	before, err := s.readSuperblock()
	if err != nil {
		t.Fatal(err)
	}
	s.size *= 2
	if err := s.open(t.Context()); !errors.Is(err, unix.EUCLEAN) {
		t.Errorf("got %v; want %v", err, unix.EUCLEAN)
	}
	if after, err := s.readSuperblock(); err != nil || after != before {
		t.Errorf("the superblock has changed: %v", err)
	}
}
