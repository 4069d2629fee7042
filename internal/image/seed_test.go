package image

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// noise returns text without equal blocks.
func noise(seed byte, n int) string {
	raw := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(raw)
	return string(raw)
}

// onTop composes an image from a layer of name -> contents.
func onTop(t *testing.T, s *Store, under store.Image, files ...string) store.Image {
	t.Helper()
	return finalOnTop(t, s, "", under, files...)
}

// finalOnTop is onTop for the result of a project's build.
func finalOnTop(t *testing.T, s *Store, project string, under store.Image, files ...string) store.Image {
	t.Helper()
	r := s.NewRecorder()
	defer closeTest(t, r)
	img, err := s.ComposeFinal(t.Context(), under.Digest, []string{record(t, r, files...)}, Result{Project: project}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// fetch imports an image with a seed if there is one, and returns the bytes read from the source. The stream stops after limit bytes.
func fetch(tb testing.TB, from, to *Store, digest string, limit int64) (moved int64, err error) {
	tb.Helper()
	check := func(err error) {
		tb.Helper()
		if err != nil {
			tb.Fatal(err)
		}
	}
	img, f, err := from.Open(tb.Context(), digest)
	check(err)
	defer func() { check(f.Close()) }()
	im, err := to.Import(tb.Context(), digest)
	check(err)
	defer im.Close()
	missing := []store.Range{{Off: im.Have(), Bytes: img.Bytes - im.Have()}}
	seed, err := im.Seed(tb.Context(), &img)
	check(err)
	if seed != "" {
		var raw bytes.Buffer
		check(from.WriteIndex(tb.Context(), digest, &raw))
		index, err := store.ReadIndex(&raw, img.Bytes)
		check(err)
		missing, err = im.Reuse(tb.Context(), seed, index)
		check(err)
		moved = index.Bytes()
	}
	parts := make([]io.Reader, 0, len(missing))
	for _, r := range missing {
		parts = append(parts, io.NewSectionReader(f, r.Off, r.Bytes))
	}
	n, err := im.Receive(tb.Context(), &img, io.LimitReader(io.MultiReader(parts...), limit))
	if err == nil {
		_, err = im.Commit(&img)
	}
	return moved + n, err
}

func mustFetch(tb testing.TB, from, to *Store, img store.Image) int64 {
	tb.Helper()
	moved, err := fetch(tb, from, to, img.Digest, img.Bytes)
	if err = errors.Join(err, to.Verify(tb.Context(), img.Digest)); err != nil {
		tb.Fatal(err)
	}
	return moved
}

func TestImportReusesRelatedImage(t *testing.T) {
	const size, small = 3<<20 + 1, 32 << 10
	from := newStore(t, nil)
	tiny := base(t, from)
	under := onTop(t, from, tiny, "m/large", noise(1, size), "m/same1", "same", "m/same2", "same", "m/zeros", string(make([]byte, 1<<20)))
	one, two := onTop(t, from, under, "a/task", "one"), onTop(t, from, under, "a/task", "two", "m/.wh.same1", "", "z/test", "two")
	deep := onTop(t, from, onTop(t, from, one, "b/more", "more"), "c/most", "most")
	for name, c := range map[string]struct {
		have []store.Image
		want store.Image
	}{
		"its base":        {[]store.Image{under}, one},
		"a sibling":       {[]store.Image{one}, two},
		"a child":         {[]store.Image{two}, under},
		"a distant child": {[]store.Image{deep}, two},
		"the closest":     {[]store.Image{tiny, one}, two},
	} {
		to := newStore(t, nil)
		for _, img := range c.have {
			mustFetch(t, from, to, img)
		}
		if moved := mustFetch(t, from, to, c.want); moved > small {
			t.Errorf("with %s: %d of %d bytes were transferred", name, moved, c.want.Bytes)
		}
		if left, err := os.ReadDir(filepath.Join(to.cfg.Dir, "partial")); err != nil || len(left) > 0 {
			t.Errorf("with %s: partial images %v, %v", name, left, err)
		}
		im, err := to.Import(t.Context(), c.want.Digest) // fails if the last one is still in flight
		must(t, err)
		im.Close()
	}
}

func TestImportReusesImagePulledSeparately(t *testing.T) {
	const size = 1 << 20
	from, to, host := newStore(t, nil), newStore(t, nil), serve(t, quietRegistry())
	common := gzipLayer(t, tarOf(t, "large", noise(1, size)))
	pull := func(name string) store.Image {
		ref := push(t, host, name, testImage(t, common, gzipLayer(t, tarOf(t, "a-task", name))))
		built, err := from.Build(t.Context(), Request{Sources: []string{ref}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return built.Image
	}
	mustFetch(t, from, to, pull("one"))
	for _, img := range []store.Image{pull("two"), finalOnTop(t, from, "default", pull("three"), "tool", "git")} {
		if moved := mustFetch(t, from, to, img); moved > size/8 {
			t.Errorf("%d of %d bytes were transferred", moved, img.Bytes)
		}
	}
}

func TestImportWithSeedResumes(t *testing.T) {
	from, to := newStore(t, nil), newStore(t, nil)
	under := onTop(t, from, base(t, from), "b", noise(1, 1<<20), "d", noise(2, 1<<20))
	img := onTop(t, from, under, "a", noise(3, 100_000), "c", string(make([]byte, 100_000)), "e", noise(4, 100_000))
	mustFetch(t, from, to, under)
	const limit = 30_001
	for tries := 1; ; tries++ {
		_, err := fetch(t, from, to, img.Digest, limit)
		if err == nil && tries > 300_000/limit {
			break
		}
		if !errors.Is(err, errdefs.ErrUnavailable) || tries > 350_000/limit {
			t.Fatalf("transfer %d: %v", tries, err)
		}
	}
	if err := to.Verify(t.Context(), img.Digest); err != nil {
		t.Error(err)
	}
}

// TestImportSharesBlocks imports more than the disk could store without reflinks.
func TestImportSharesBlocks(t *testing.T) {
	const size, spareBytes = 32 << 20, 64 << 20 // an import leaves spareBytes free
	from, to := newStore(t, nil), newStore(t, func(c *Config) { c.Dir = filepath.Join(reflinkDisk(t), "store") })
	under := onTop(t, from, base(t, from), "large", noise(1, size))
	img := onTop(t, from, under, "app/main.py", "print()")
	mustFetch(t, from, to, under)
	filler, err := os.Create(filepath.Join(to.cfg.Dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer closeTest(t, filler)
	usedBytes(t, to.cfg.Dir) // syncs
	var st unix.Statfs_t
	if err := unix.Statfs(to.cfg.Dir, &st); err != nil {
		t.Fatal(err)
	}
	if err := unix.Fallocate(int(filler.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-spareBytes-size/2); err != nil {
		t.Fatal(err)
	}
	before := usedBytes(t, to.cfg.Dir)
	mustFetch(t, from, to, img)
	if grown := usedBytes(t, to.cfg.Dir) - before; grown > size/8 {
		t.Errorf("an image of %d bytes takes %d more", img.Bytes, grown)
	}
}
