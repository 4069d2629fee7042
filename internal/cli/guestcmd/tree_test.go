package guestcmd

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// realAgent returns a client of an agent that serves this host's files.
func realAgent(t *testing.T) *clientconn.Guest {
	t.Helper()
	me, err := user.Current()
	must(t, err)
	server := httptest.NewServer(http.StripPrefix("/sandbox/box/49983", guest.New(guest.Config{DefaultUser: me.Username})))
	t.Cleanup(server.Close)
	cn := clientconn.New(server.URL, "key", server.URL)
	t.Cleanup(cn.Close)
	g, err := cn.Open(t.Context(), client.Sandbox{ID: "box"}, "")
	must(t, err)
	return g
}

// sampleTree creates what tar retains.
func sampleTree(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "tree")
	at := func(name string) string { return filepath.Join(dir, name) }
	must(t, os.MkdirAll(at("private/empty"), 0o700), os.WriteFile(at("private/key"), []byte("k"), 0o600), os.WriteFile(at("caf\xe9\n"), nil, 0o600),
		os.WriteFile(at("tool"), bytes.Repeat([]byte("x"), 1<<20), 0o600), os.Chmod(at("tool"), 0o775), os.Link(at("tool"), at("twin")),
		os.Symlink("tool", at("link")), os.Symlink("/missing", at("dangling")), os.Symlink("private", at("to-dir")),
		os.Chmod(at("private/empty"), fs.ModeSticky|0o777))
	for i, name := range []string{"private/empty", "private/key", "tool", "private", "."} {
		must(t, os.Chtimes(at(name), time.Time{}, time.Unix(1_700_000_000+int64(i), 5)))
	}
	return dir
}

func describe(t *testing.T, dir string) (lines []string) {
	t.Helper()
	must(t, filepath.Walk(dir, func(at string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		st, _ := info.Sys().(*syscall.Stat_t)
		about, err := os.Readlink(at)
		if about += fmt.Sprint(info.Mode(), info.ModTime().UnixNano()); err == nil {
			about = "-> " + about
		}
		if info.Mode().IsRegular() {
			about += fmt.Sprint(" ", info.Size(), st.Nlink)
		}
		lines = append(lines, strings.TrimPrefix(at, dir)+" "+about)
		return nil
	}))
	return lines
}

func TestCopyRetainsWhatTarDoes(t *testing.T) {
	c, source := &Copier{Guest: realAgent(t)}, sampleTree(t)
	remote, back := filepath.Join(t.TempDir(), "new/in"), filepath.Join(t.TempDir(), "out")
	for _, contents := range []string{"", "/."} { // the second copy replaces the first
		must(t, c.CopyIn(t.Context(), source+contents, remote), c.CopyOut(t.Context(), remote+contents, back))
		for _, dir := range []string{remote, back} {
			top := len(contents) / 2 // an existing target does not get the source's time
			if diff := cmp.Diff(describe(t, source)[top:], describe(t, dir)[top:]); diff != "" {
				t.Errorf("%s, source%s: %s", dir, contents, diff)
			}
		}
	}
	key := filepath.Join(source, "private/key")
	must(t, c.CopyIn(t.Context(), key, remote+"/one"), c.CopyOut(t.Context(), remote+"/one", back+"/one"))
	if diff := cmp.Diff(describe(t, key), describe(t, back+"/one")); diff != "" {
		t.Error(diff)
	}
	must(t, c.CopyIn(t.Context(), source+"/private/empty/.", remote))
}

func TestCopyFailsIfItSkips(t *testing.T) {
	g, source := realAgent(t), sampleTree(t)
	must(t, syscall.Mkfifo(filepath.Join(source, "fifo"), 0o600))
	for name, copyTo := range map[string]func(*Copier, context.Context, string, string) error{"in": (*Copier).CopyIn, "out": (*Copier).CopyOut} {
		target := t.TempDir()
		err := copyTo(&Copier{Guest: g}, t.Context(), source+"/.", target)
		if _, rest := os.Stat(filepath.Join(target, "twin")); err == nil || !strings.Contains(err.Error(), `"fifo"`) || rest != nil {
			t.Errorf("%s: %v; the other files: %v", name, err, rest)
		}
	}
}

func TestCopyFromFIFOCanBeInterrupted(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	must(t, syscall.Mkfifo(fifo, 0o600))
	interrupt := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := (&Copier{Guest: realAgent(t)}).CopyIn(ctx, fifo, fifo+".copy"); err == nil {
			t.Error("the copy succeeded")
		}
	}
	interrupt()
	silent, err := os.OpenFile(fifo, os.O_RDWR, 0) //nolint:gosec // a temporary file
	must(t, err)
	interrupt()
	must(t, silent.Close())
}

func TestInterruptedTreeLeavesOldFile(t *testing.T) {
	dir := t.TempDir()
	var b bytes.Buffer
	must(t, os.WriteFile(dir+"/f", []byte("old"), 0o600), tar.NewWriter(&b).WriteHeader(&tar.Header{Name: "f", Size: 9}))
	err := realAgent(t).PutTree(t.Context(), dir, &b)
	got, _ := os.ReadFile(dir + "/f") //nolint:gosec // a temporary file
	if left, _ := os.ReadDir(dir); err == nil || string(got) != "old" || len(left) != 1 {
		t.Errorf("%v; the file has %q, and its directory %v", err, got, left)
	}
}

// hostileTree sends the given entries for any directory.
type hostileTree struct {
	oneFile
	entries []*tar.Header
}

func (g hostileTree) Tree(context.Context, string) (io.ReadCloser, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range g.entries {
		_ = w.WriteHeader(h)
	}
	return io.NopCloser(&b), w.Close()
}

func TestDownloadedLinksLeadNoWriteOutside(t *testing.T) {
	outside := t.TempDir()
	must(t, os.WriteFile(outside+"/f", []byte("own"), 0o600))
	before := describe(t, outside)
	toDir, toFile := &tar.Header{Name: "d", Typeflag: tar.TypeSymlink, Linkname: outside}, &tar.Header{Name: "f", Typeflag: tar.TypeSymlink, Linkname: outside + "/f"}
	for _, last := range []*tar.Header{{Name: "d/f"}, {Name: "d/", Typeflag: tar.TypeDir, Mode: 0o777}, {Name: "x", Typeflag: tar.TypeLink, Linkname: "d/f"}} {
		target := t.TempDir()
		c := &Copier{Guest: hostileTree{entries: []*tar.Header{toDir, toFile, last}}}
		for _, remote := range []string{"/d/.", "/d", "/d/f"} { // the later copies meet the links of the first
			if err := c.CopyOut(t.Context(), remote, target); err == nil {
				t.Errorf("%s with %s succeeded", remote, last.Name)
			}
		}
	}
	if diff := cmp.Diff(before, describe(t, outside)); diff != "" {
		t.Error(diff)
	}
}

func TestSharedModes(t *testing.T) {
	c := &Copier{Shared: true}
	for mode, want := range map[fs.FileMode]fs.FileMode{0o600: 0o600, 0o700: 0o700, 0o640: 0o640, 0o644: 0o666, 0o755: 0o777} {
		if got := c.remoteMode(mode); got != want || c.localMode(got) != mode {
			t.Errorf("%o is uploaded as %o, and returns as %o", mode, got, c.localMode(got))
		}
	}
}
