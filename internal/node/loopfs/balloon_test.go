package loopfs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func TestGrowthAndShrinkingSettle(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		inside, outside := random.Int64N(1<<random.IntN(42)), random.Int64N(1<<random.IntN(42))
		headroom := random.Int64N(1 << random.IntN(42))
		if less := surplus(inside, outside, headroom); less > 0 && growth(inside-less, outside+less, 0, headroom) > 0 {
			t.Fatalf("with %d bytes inside and %d outside, the image shrinks and grows again", inside, outside)
		}
		if more := growth(inside, outside, 0, headroom); more > 0 && surplus(inside+more, outside-more, headroom) > 0 {
			t.Fatalf("with %d bytes inside and %d outside, the image grows and shrinks again", inside, outside)
		}
	}
}

// TestImageShrinks returns space to the host, and takes it back. XFS must never be able to write into a hole.
func TestImageShrinks(t *testing.T) {
	s, cfg := onExt4(t, "64G")
	prepare(t, cfg)
	t.Cleanup(func() { _ = s.Purge(t.Context()) })
	large, kept, want := filepath.Join(s.node, "large"), filepath.Join(s.node, "kept"), bytes.Repeat([]byte("data"), 1<<20)
	check := func(what string, minGiB, maxGiB int64, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		got, _ := os.ReadFile(kept)
		if used := blocks(t, s.image) >> 30; used < minGiB || used > maxGiB || exposed(cfg.DataDir) > 0 || !bytes.Equal(got, want) {
			t.Fatalf("%s: the image takes %d GiB, want %d to %d; %d bytes are exposed; the file is intact: %t",
				what, used, minGiB, maxGiB, exposed(cfg.DataDir), bytes.Equal(got, want))
		}
	}
	check("grow", 40, 44, errors.Join(s.Grow(t.Context(), 30<<30), fill(large, 30<<30), os.WriteFile(kept, want, 0o600)))
	check("shrink", 12, 14, errors.Join(os.Truncate(large, 0), s.Shrink(t.Context())))
	trim(t, s)
	check("fstrim", 12, 14, Reserve(cfg.DataDir))
	check("reboot", 12, 14, errors.Join(s.close(t.Context()), s.open(t.Context())))
	size, _ := measure(s.image)
	check("grow again", 25, 29, errors.Join(s.Grow(t.Context(), 15<<30), fill(large, 15<<30)))
	if now, _ := measure(s.image); now != size {
		t.Errorf("the image's size went from %d to %d bytes; want it to reuse its holes", size, now)
	}
	below, err := unwrittenRanges(large, 0)
	before := blocks(t, s.image)
	if err := errors.Join(err, fallocateRanges(s.image, 0, below)); err != nil || len(below) == 0 || blocks(t, s.image) > before+1<<20 {
		t.Errorf("a new file lies above %d bytes of holes: %v", blocks(t, s.image)-before, err)
	}
	s.size = size
	check("fixed size", 40, 44, s.open(t.Context()))
}
