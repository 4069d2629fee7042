package image

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
)

// TestOneBootstrapAtATime has several stores that share a cache request the same tree concurrently.
func TestOneBootstrapAtATime(t *testing.T) {
	requireHosts(t)
	dir := t.TempDir()
	count := filepath.Join(dir, "count")
	script := fakeDebootstrap(t, "mkdir "+filepath.Join(dir, "busy")+"; echo run >> "+count+"; sleep 0.3; rmdir "+filepath.Join(dir, "busy")+protocol)
	var all errgroup.Group
	for range 4 {
		s := newStore(t, func(c *Config) { c.CacheDir = filepath.Join(dir, "cache") })
		fakeTools(s, script)
		all.Go(func() error {
			_, err := s.Build(t.Context(), Request{Sources: []string{"debian:bookworm"}}, nil)
			return err
		})
	}
	if err := all.Wait(); err != nil {
		t.Error(err)
	}
	if runs := strings.Count(readAll(t, count), "run"); runs != 1 {
		t.Errorf("debootstrap ran %d times, want once", runs)
	}
}

// TestPrefetch checks that a build in another store reuses a prefetched bootstrap, and that a source that is not needed is not bootstrapped.
func TestPrefetch(t *testing.T) {
	requireHosts(t)
	cache, count := t.TempDir(), filepath.Join(t.TempDir(), "count")
	open := func() *Store {
		s := newStore(t, func(c *Config) { c.CacheDir = cache })
		fakeTools(s, fakeDebootstrap(t, "printf x >> "+count+protocol))
		return s
	}
	expectRuns := func(when string, err error, want int) {
		t.Helper()
		runs, _ := os.ReadFile(count) // missing before the first run
		if err != nil || len(runs) != want {
			t.Fatalf("%s: %d bootstraps, %v; want %d", when, len(runs), err, want)
		}
	}
	s := open()
	expectRuns("an earlier source is available", s.Prefetch(t.Context(), Request{Sources: []string{"dir:" + t.TempDir(), "debian:bookworm"}}), 0)
	req := Request{Sources: []string{"dir:" + filepath.Join(cache, "missing"), "debian:bookworm"}}
	expectRuns("prefetch", s.Prefetch(t.Context(), req), 1)
	assertNoLeftovers(t, s)
	_, err := open().Build(t.Context(), req, nil)
	expectRuns("build after the prefetch", err, 1)
}

// TestOfflineWithOtherPackages checks that a failed bootstrap falls back to the tree of a version with another list of packages.
func TestOfflineWithOtherPackages(t *testing.T) {
	requireHosts(t)
	s, req := newStore(t, nil), Request{Sources: []string{"debian:bookworm"}}
	fakeTools(s, fakeDebootstrap(t, protocol))
	if err := s.Prefetch(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	key := filepath.Join(s.debianDir(), debianKey("bookworm", runtime.GOARCH))
	if err := os.Rename(key+".tar.zst", key+"0.tar.zst"); err != nil {
		t.Fatal(err)
	}
	fakeTools(s, fakeDebootstrap(t, "exit 1"))
	if _, err := s.Build(t.Context(), req, nil); err != nil {
		t.Error(err)
	}
}
