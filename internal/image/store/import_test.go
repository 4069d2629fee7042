package store

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

func newStore(t *testing.T) *Store {
	t.Helper()
	s, err := New(Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler), Limits: tree.DefaultLimits()})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// stored adds a small image with the record of a composed one.
func stored(t *testing.T, s *Store) Image {
	t.Helper()
	files, dir := tree.New(s.cfg.Limits), filepath.Join(s.TempDir(), "image")
	img := Image{CreatedAt: time.Unix(1, 0).UTC(), Base: "base", Layers: []string{"layer"}}
	err := errors.Join(files.WriteFile("/file", bytes.Repeat([]byte("data"), 5000), tree.Attr{Perm: 0o644}),
		s.Write(t.Context(), dir, &img, Contents{Root: files.Root, Progress: func(_, _ int64) {}}))
	if err == nil {
		var content []byte
		content, err = os.ReadFile(filepath.Join(dir, rootfsFile))
		img.Digest, img.Chunked = fmt.Sprintf("sha256:%x", sha256.Sum256(content)), false // format 1
	}
	if err == nil {
		img, _, err = s.Publish(t.Context(), dir, img)
	}
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// exported returns an image of a store with its bytes.
func exported(t *testing.T, s *Store, digest string) (Image, []byte) {
	t.Helper()
	img, f, err := s.Open(t.Context(), digest)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return img, raw
}

func startImport(t *testing.T, s *Store, digest string) *Import {
	t.Helper()
	im, err := s.Import(t.Context(), digest)
	if err != nil {
		t.Fatal(err)
	}
	return im
}

// get imports an image in a single transfer.
func get(t *testing.T, s *Store, img *Image, raw []byte) (Image, error) {
	t.Helper()
	im := startImport(t, s, img.Digest)
	defer im.Close()
	if _, err := im.Receive(t.Context(), img, bytes.NewReader(raw[im.Have():])); err != nil {
		return Image{}, err
	}
	return im.Commit(img)
}

func TestImportOfImage(t *testing.T) {
	from := newStore(t)
	made := stored(t, from)
	img, raw := exported(t, from, made.Digest)
	to := newStore(t)
	im := startImport(t, to, img.Digest)
	if _, err := to.Import(t.Context(), img.Digest); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("concurrent import: %v", err)
	}
	cut := len(raw) / 2
	if _, err := im.Receive(t.Context(), &img, bytes.NewReader(raw[:cut])); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("interrupted transfer: %v", err)
	}
	im.Close()
	if err := to.Recover(t.Context()); err != nil {
		t.Fatal(err)
	}
	im = startImport(t, to, img.Digest)
	if im.Have() != int64(cut) {
		t.Errorf("resumes at %d, want %d", im.Have(), cut)
	}
	moved, err := im.Receive(t.Context(), &img, bytes.NewReader(raw[cut:]))
	if err != nil || moved != int64(len(raw)-cut) {
		t.Fatalf("moved %d: %v", moved, err)
	}
	got, err := im.Commit(&img)
	want := img
	want.Fetched = true
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if err := to.Verify(t.Context(), img.Digest); err != nil {
		t.Error(err)
	}
	if _, copied := exported(t, to, img.Digest); !bytes.Equal(raw, copied) {
		t.Error("the copy differs from the original")
	}
	assertNoPartial(t, to)
}

func assertNoPartial(t *testing.T, s *Store) {
	t.Helper()
	if left, err := os.ReadDir(s.partialDir()); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
	if len(s.importing) > 0 {
		t.Errorf("imports still in flight: %v", s.importing)
	}
}

func TestImportOfWrongImage(t *testing.T) {
	from := newStore(t)
	img, raw := exported(t, from, stored(t, from).Digest)
	to := newStore(t)
	bad := bytes.Clone(raw)
	bad[len(bad)/3] ^= 1
	if _, err := get(t, to, &img, bad); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("damaged: %v", err)
	}
	assertNoPartial(t, to)
	im := startImport(t, to, img.Digest)
	other := img
	other.Digest = "sha256:" + strings.Repeat("0a", 32)
	if _, err := im.Receive(t.Context(), &other, bytes.NewReader(raw)); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("different digest: %v", err)
	}
	large := img
	large.Bytes = 1 << 60
	if _, err := im.Receive(t.Context(), &large, bytes.NewReader(raw)); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("too large: %v", err)
	}
	if err := im.Discard(); err != nil {
		t.Fatal(err)
	}
	assertNoPartial(t, to)
	if _, err := to.Import(t.Context(), "sha256:../x"); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("invalid digest: %v", err)
	}
}

func TestSweepPartial(t *testing.T) {
	from := newStore(t)
	img, raw := exported(t, from, stored(t, from).Digest)
	to := newStore(t)
	im := startImport(t, to, img.Digest)
	if _, err := im.Receive(t.Context(), &img, bytes.NewReader(raw[:100])); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Fatal(err)
	}
	long := time.Now().Add(-2 * partialAge)
	if err := os.Chtimes(filepath.Join(im.dir, rootfsFile), long, long); err != nil {
		t.Fatal(err)
	}
	if err := to.SweepPartial(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(im.dir); err != nil {
		t.Errorf("an import in flight was swept: %v", err)
	}
	im.Close()
	if err := to.SweepPartial(t.Context()); err != nil {
		t.Fatal(err)
	}
	assertNoPartial(t, to)
}

func FuzzParseRecord(f *testing.F) {
	raw, err := json.Marshal(Image{Digest: "sha256:" + strings.Repeat("0a", 32), Bytes: 1})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw)
	f.Add([]byte(`{"digest":"sha256:../../x","bytes":1}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if img, err := ParseRecord(raw); err == nil && (len(img.Digest) != 71 || img.Bytes <= 0) {
			t.Errorf("accepted %+v", img)
		}
	})
}
