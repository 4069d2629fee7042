package loopfs

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

// onExt4 returns a Disk whose data directory is a sparse ext4 file system of the given size.
func onExt4(t *testing.T, size string) (Disk, Settings) {
	t.Helper()
	s := testStorage(t, 0)
	dir := filepath.Dir(s.image)
	script := `truncate -s "$1" "$0/disk" && mkfs.ext4 -q -m 0 -T largefile4 "$0/disk" && mount -o loop,noinit_itable "$0/disk" "$0"`
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", script, dir, size).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return s, Settings{DataDir: dir, Mode: "auto"}
}

func prepare(t *testing.T, cfg Settings) {
	t.Helper()
	if err := Prepare(t.Context(), cfg, slog.New(slog.DiscardHandler), func() {}); err != nil {
		t.Fatal(err)
	}
}

func fill(path string, size int64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, size), f.Close())
}

func TestGrowthStaysOnTheDisk(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	size := func() int64 { return random.Int64N(1 << random.IntN(42)) }
	for range 10_000 {
		inside, outside, need, headroom := size(), size(), size(), size()
		more := growth(inside, outside, need, headroom)
		switch {
		case more < 0 || more > outside || more%growthUnit != 0:
			t.Fatalf("growth(%d, %d, %d) = %d", inside, outside, need, more)
		case inside+more < need && more+growthUnit <= outside:
			t.Fatalf("growth(%d, %d, %d) = %d, which is too little", inside, outside, need, more)
		case growth(inside+more, outside-more, need, headroom) != 0:
			t.Fatalf("growth(%d, %d, %d) = %d, and the image grows again", inside, outside, need, more)
		}
	}
}

// TestImageGrows fills an image step by step. It must use nearly the whole disk, and never have a hole.
func TestImageGrows(t *testing.T) {
	s, cfg := onExt4(t, "40G")
	prepare(t, cfg)
	clone(t, s)
	if free, err := FreeForNode(cfg); err != nil || free < 34<<30 {
		t.Errorf("%d GiB are free for the node, %v; want the disk without its spare", free>>30, err)
	}
	for i, step := range []int64{8 << 30, 20 << 30, 4 << 30} {
		if err := errors.Join(s.Grow(t.Context(), step), fill(filepath.Join(s.node, string(rune('a'+i))), step)); err != nil {
			t.Fatalf("write %d GiB: %v", step>>30, err)
		}
	}
	if err := s.Grow(t.Context(), 1<<40); err != nil {
		t.Fatal(err)
	}
	if free, err := hoststat.FreeBytes(cfg.DataDir); err != nil || free < hostSpare-growthUnit {
		t.Errorf("%d MiB are left on the host's disk, %v", free>>20, err)
	}
	if _, holes := measure(s.image); holes != 0 {
		t.Errorf("the image has %d bytes of holes", holes)
	}
	if cfg.Size = 40 << 30; Growable(cfg) != 0 {
		t.Error("an image of a fixed size can grow")
	}
}

// TestImageOnALargeDisk checks that an image which fills its disk has few allocation groups, and a log for that size.
func TestImageOnALargeDisk(t *testing.T) {
	s, cfg := onExt4(t, "512G")
	prepare(t, cfg)
	t.Cleanup(func() { _ = s.Purge(context.WithoutCancel(t.Context())) })
	if err := s.Grow(t.Context(), 1<<40); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "xfs_growfs", "-n", s.node).Output()
	found := regexp.MustCompile(`(?s)agcount=(\d+).*\nlog .*?blocks=(\d+)`).FindStringSubmatch(string(out))
	if err != nil || found == nil {
		t.Fatalf("%v: %s", err, out)
	}
	groups, _ := strconv.Atoi(found[1])
	blocks, _ := strconv.Atoi(found[2])
	if log := blocks * loopBlock >> 20; groups > 2*maxGrowth+1 || log < 250 {
		t.Errorf("%d allocation groups and a log of %d MiB", groups, log)
	}
}

func TestDefaultStorageStaysPlain(t *testing.T) {
	s, cfg := onExt4(t, "40G")
	for _, tc := range []struct {
		name    string
		arrange func(t *testing.T) error
	}{
		{"no mkfs.xfs", func(t *testing.T) error { t.Helper(); t.Setenv("PATH", t.TempDir()); return nil }},
		{"mkfs.xfs fails", func(t *testing.T) error {
			t.Helper()
			bin := t.TempDir()
			t.Setenv("PATH", bin)
			return os.Symlink("/bin/false", filepath.Join(bin, "mkfs.xfs"))
		}},
		{"little space", func(t *testing.T) error {
			t.Helper()
			t.Cleanup(func() { _ = os.Remove(filepath.Join(cfg.DataDir, "filler")) })
			return fill(filepath.Join(cfg.DataDir, "filler"), 20<<30)
		}},
		{"existing data", func(*testing.T) error { return os.MkdirAll(filepath.Join(s.node, "images"), 0o700) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if err := tc.arrange(t); err != nil {
				t.Fatal(err)
			}
			prepare(t, cfg)
			if left, _ := filepath.Glob(s.image + "*"); len(left) > 0 {
				t.Errorf("the data directory has %q", left)
			}
		})
	}
}
