package checkpoint

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// overwrite changes the first bytes of a checkpoint's file in place.
func overwrite(tb testing.TB, s *Store, id, name string) {
	tb.Helper()
	f, err := os.OpenFile(filepath.Join(s.path(id), stateDir, name), os.O_WRONLY, 0)
	must(tb, err)
	_, err = f.WriteString("rot")
	must(tb, errors.Join(err, f.Close()))
}

func hold(tb testing.TB, s *Store, id string) *Held {
	tb.Helper()
	h, err := s.Hold(id)
	must(tb, err)
	tb.Cleanup(h.Release)
	return h
}

// scrubFor runs Scrub for some of a bubble's time.
func scrubFor(t *testing.T, s *Store, d time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	s.Scrub(ctx)
}

func TestScrubFindsDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir())
		add(t, s, "bad", "content")
		add(t, s, "good", "content")
		scrubFor(t, s, 2*hashDelay)
		overwrite(t, s, "bad", "pages.img")
		if err := open(t, s.dir).Verify(t.Context(), "bad"); !errors.Is(err, ErrDamaged) || !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("Verify after a restart: %v; want ErrDamaged", err)
		}
		scrubFor(t, s, scrubInterval)
		if d, ok := s.takeDamage(); !ok || d.Manifest.ID != "bad" || !strings.Contains(d.Err.Error(), "pages.img") {
			t.Errorf("found %+v; want the file of the damaged checkpoint", d)
		}
		if d, ok := s.takeDamage(); ok {
			t.Errorf("also found %+v", d)
		}
	})
}

func TestDamagedChecksumsAreIgnored(t *testing.T) {
	s := open(t, t.TempDir())
	add(t, s, "one", "content")
	for _, text := range []string{"", "{}", `{"crc32c":{"pages.img":1},"self":2}`} {
		must(t, os.WriteFile(filepath.Join(s.path("one"), checksumFile), []byte(text), fileMode))
		if err := open(t, s.dir).Verify(t.Context(), "one"); err != nil {
			t.Errorf("with the checksums %q: %v", text, err)
		}
	}
}

// The receiver gets no checksums here, like one of an earlier release.
func TestDamagedFileIsNotCopied(t *testing.T) {
	for name, read := range map[string]func(*Held) error{
		"frames": func(h *Held) error {
			var stream bytes.Buffer
			err := h.Send(t.Context(), &stream, "pages.img", 0)
			im := startImport(t, open(t, t.TempDir()), "one")
			defer im.Close()
			if receive(im, &Head{Manifest: h.Manifest}, &stream) == nil {
				t.Error("the receiver accepted the file")
			}
			return err
		},
		"chunks": func(h *Held) error {
			f, err := h.Open("pages.img")
			must(t, err)
			defer f.Close()
			return f.Scan(t.Context(), func(Chunk) error { return nil })
		},
	} {
		s := open(t, t.TempDir())
		add(t, s, "one", "content")
		h := hold(t, s, "one")
		must(t, h.Send(t.Context(), io.Discard, "pages.img", 0))
		overwrite(t, s, "one", "pages.img")
		st, err := s.Begin("two")
		must(t, err)
		if read, link := read(h), st.LinkFrom(h); !errors.Is(read, ErrDamaged) || !errors.Is(link, ErrDamaged) {
			t.Errorf("%s: read: %v; link: %v; want ErrDamaged", name, read, link)
		}
	}
}

func TestImportVerifiesChecksums(t *testing.T) {
	from, to := open(t, t.TempDir()), open(t, t.TempDir())
	m := add(t, from, "one", "content")
	im := startImport(t, to, "one")
	defer im.Close()
	err := receive(im, &Head{Manifest: m, Checksums: Checksums{"pages.img": 1}}, bytes.NewReader(export(t, from, "one", Position{})))
	if !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("got %v; want ErrConflict", err)
	}
}

func TestImportLinksNoDamagedBase(t *testing.T) {
	base := engine.SharedPrefix + strings.Repeat("A", 26)
	addBase := func(s *Store, id string) Manifest {
		st, err := s.Begin(id)
		must(t, err)
		must(t, os.WriteFile(filepath.Join(st.Dir(), base), []byte("memory"), fileMode))
		m, err := s.Commit(st, manifest())
		must(t, err)
		return m
	}
	from, to := open(t, t.TempDir()), open(t, t.TempDir())
	addBase(to, "old")
	overwrite(t, to, "old", base)
	m, stream := addBase(from, "new"), export(t, from, "new", Position{})
	im := startImport(t, to, "new")
	must(t, receive(im, &Head{Manifest: m, Checksums: hold(t, from, "new").Checksums()}, bytes.NewReader(stream)))
	_, err := im.Commit(nil)
	must(t, err)
	if got, err := os.ReadFile(filepath.Join(hold(t, to, "new").Dir, base)); string(got) != "memory" {
		t.Errorf("the base has %q, %v", got, err)
	}
}

func TestQuarantine(t *testing.T) {
	s := open(t, t.TempDir())
	add(t, s, "one", "content")
	must(t, errors.Join(s.Verify(t.Context(), "one"), s.Quarantine("one")))
	h := hold(t, s, "one") // it is intact, so it stays
	overwrite(t, s, "one", "pages.img")
	if err := s.Verify(t.Context(), "one"); !errors.Is(err, ErrDamaged) {
		t.Fatalf("got %v; want ErrDamaged", err)
	}
	must(t, s.Quarantine("one"))
	h.Release()
	s = open(t, s.dir)
	if got := entries(t, s.dir); len(s.List()) > 0 || !slices.Equal(got, []string{".damaged-one"}) {
		t.Errorf("the store lists %v, and has %q", s.List(), got)
	}
	add(t, s, "one", "content")
	must(t, s.Sweep(t.Context()))
	if got := entries(t, s.dir); !slices.Equal(got, []string{"one"}) {
		t.Errorf("with a good copy, the store has %q", got)
	}
}
