package image

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// rot changes the only copy of a text on the device of a reflinkDisk. The file system does not notice.
func rot(t *testing.T, mnt, text string) {
	t.Helper()
	usedBytes(t, mnt) // flushes
	f, err := os.OpenFile(filepath.Join(mnt, "../disk"), os.O_RDWR, 0)
	must(t, err)
	defer closeTest(t, f)
	buf, found := make([]byte, 1<<20), 0
	for at := int64(0); ; at += int64(len(buf)) {
		if at, err = f.Seek(at, unix.SEEK_DATA); err != nil {
			break
		}
		n, _ := f.ReadAt(buf, at)
		if i := bytes.Index(buf[:n], []byte(text[:64])); i >= 0 {
			_, err = f.WriteAt([]byte{^buf[i]}, at+int64(i))
			must(t, err)
			found++
		}
	}
	if found != 1 {
		t.Fatalf("the disk has %d copies of the text", found)
	}
}

// scrubbed returns the images that one round of Scrub withdraws.
func scrubbed(t *testing.T, s *Store) map[string]bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	damaged := map[string]bool{}
	s.Scrub(ctx, func(digest string) { damaged[digest] = true; cancel() })
	return damaged
}

func TestDamageIsNotInherited(t *testing.T) {
	inBase, inOwn := noise(1, 1<<20), noise(2, 1<<20)
	host, common := serve(t, quietRegistry()), gzipLayer(t, tarOf(t, "lib", inBase))
	sibling := func(name string) Request {
		return Request{Sources: []string{push(t, host, name, testImage(t, common, gzipLayer(t, tarOf(t, "name", name, "repo", inOwn))))}}
	}
	one, two, three := sibling("one"), sibling("two"), sibling("three")
	for name, tt := range map[string]struct {
		text string
		then func(t *testing.T, s *Store, first store.Image)
	}{
		"a cached layer":   {inBase, func(t *testing.T, s *Store, _ store.Image) { t.Helper(); mustPull(t, s, three) }},
		"a sibling's file": {inOwn, func(t *testing.T, s *Store, _ store.Image) { t.Helper(); mustPull(t, s, three) }},
		"a step's file": {inOwn, func(t *testing.T, s *Store, _ store.Image) {
			t.Helper()
			must(t, s.Verify(t.Context(), finalOnTop(t, s, "default", base(t, s), "copy", inOwn).Digest))
		}},
		"the scrub": {inBase, func(t *testing.T, s *Store, first store.Image) {
			t.Helper()
			must(t, os.Chtimes(imageDir(s, first.Digest), time.Time{}, time.Now().Add(-7*24*time.Hour))) // its last verification
			scrubbed(t, s)
		}},
		"a build's base": {inBase, wantComposeRefused},
		"an older release's base": {inBase, func(t *testing.T, s *Store, first store.Image) {
			t.Helper()
			must(t, os.Remove(filepath.Join(imageDir(s, first.Digest), "chunks")))
			wantComposeRefused(t, s, first)
		}},
		"a transfer's seed": {inBase, func(t *testing.T, s *Store, first store.Image) {
			t.Helper()
			from := chunkedStore(t, t.TempDir())
			img := mustPull(t, from, three)
			var raw bytes.Buffer
			must(t, from.WriteIndex(t.Context(), img.Digest, &raw))
			index, err := store.ReadIndex(&raw, img.Bytes)
			must(t, err)
			im, err := s.Import(t.Context(), img.Digest)
			must(t, err)
			defer im.Close()
			_, err = im.Seed(t.Context(), &img)
			must(t, err)
			if _, err := im.Reuse(t.Context(), first.Digest, index); !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("Reuse: %v", err)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			disk := reflinkDisk(t)
			s := chunkedStore(t, disk)
			first, err := s.Build(t.Context(), one, nil)
			second, secondErr := s.Build(t.Context(), two, nil)
			must(t, errors.Join(err, secondErr))
			rot(t, disk, tt.text)
			tt.then(t, s, first.Image)
			if damaged := scrubbed(t, s); len(damaged) != 2 || !damaged[first.Digest] || !damaged[second.Digest] {
				t.Errorf("the scrub found %v, want both images that share the block", damaged)
			}
			if got, err := s.Get(t.Context(), mustPull(t, s, one).Digest); err != nil || got.Damaged || got.Digest != first.Digest {
				t.Errorf("after another pull: %+v, %v", got, err)
			}
		})
	}
}

func wantComposeRefused(t *testing.T, s *Store, under store.Image) {
	t.Helper()
	r := s.NewRecorder()
	defer closeTest(t, r)
	if _, err := s.Compose(t.Context(), under.Digest, []string{record(t, r, "a", "b")}, nil); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("Compose: %v", err)
	}
}

func TestDamagedStepIsNotCached(t *testing.T) {
	s := newStore(t, nil)
	for range 2 {
		r := s.NewRecorder()
		layer := record(t, r, "tool", "git")
		closeTest(t, r)
		path, err := s.layerPath(layer)
		must(t, errors.Join(err, s.PutStep(hex64(), layer)))
		if _, ok := s.StepLayer(hex64()); !ok || digestOf([]byte(readAll(t, path))) != layer {
			t.Fatal("the step has no intact layer")
		}
		flipByte(t, path)
		if _, ok := s.StepLayer(hex64()); ok {
			t.Fatal("a damaged layer is used")
		}
	}
}
