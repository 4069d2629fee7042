package tree

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

const hugeSize = 1 << 40

// sample returns the archive of a tree with a huge sparse file, a hard link, a symbolic link and an attribute.
func sample(tb testing.TB) []byte {
	tb.Helper()
	dir := tb.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	err := errors.Join(os.Mkdir(at("a"), 0o750), os.WriteFile(at("a/plain"), []byte("text"), 0o640), os.Link(at("a/plain"), at("link")), os.Symlink("/etc", at("symlink")),
		unix.Setxattr(at("a/plain"), "user.a=b", []byte("value"), 0), os.Chtimes(at("a"), time.Unix(7, 0), time.Unix(7, 0)))
	f, createErr := os.Create(at("sparse"))
	if err = errors.Join(err, createErr); err != nil {
		tb.Fatal(err)
	}
	_, err = f.WriteAt([]byte("middle"), hugeSize/2)
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	if err := errors.Join(err, f.Truncate(hugeSize), f.Close(), Write(tb.Context(), w, dir, "node/"), w.Close()); err != nil {
		tb.Fatal(err)
	}
	return out.Bytes()
}

func extract(dir string, archive []byte) error {
	x, err := NewExtractor(dir, "node/")
	if err != nil {
		return err
	}
	defer x.Close()
	for r := tar.NewReader(bytes.NewReader(archive)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return x.Finish()
		}
		if err == nil {
			err = x.Add(h, io.LimitReader(r, 1<<20)) // tar's own sparse entries can be huge
		}
		if err != nil {
			return err
		}
	}
}

func TestRoundTrip(t *testing.T) {
	archive, dir := sample(t), t.TempDir()
	if err := extract(dir, archive); err != nil || len(archive) > 1<<20 {
		t.Fatalf("archive of %d bytes: %v", len(archive), err)
	}
	var plain, sub, huge syscall.Stat_t
	attr, middle := make([]byte, len("value")), make([]byte, len("middle"))
	f, err := os.Open(filepath.Join(dir, "sparse"))
	if err != nil {
		t.Fatal(err)
	}
	_, readErr := f.ReadAt(middle, hugeSize/2)
	_, attrErr := unix.Getxattr(filepath.Join(dir, "link"), "user.a=b", attr)
	target, err := os.Readlink(filepath.Join(dir, "symlink"))
	err = errors.Join(err, readErr, attrErr, f.Close(), syscall.Stat(filepath.Join(dir, "a/plain"), &plain), syscall.Stat(filepath.Join(dir, "a"), &sub), syscall.Stat(f.Name(), &huge))
	if err != nil {
		t.Fatal(err)
	}
	got := []any{string(middle), string(attr), target, plain.Nlink == 2, plain.Size, plain.Mode & 0o777, sub.Mtim.Sec, huge.Size, huge.Blocks < 1<<10}
	if diff := cmp.Diff([]any{"middle", "value", "/etc", true, int64(4), uint32(0o640), int64(7), int64(hugeSize), true}, got); diff != "" {
		t.Error(diff)
	}
}

func TestSharedBlocksAreStoredOnce(t *testing.T) {
	const mib = 1 << 20
	x := blockIndex{}
	first := x.split(nil, piece{file: "a", length: 4 * mib}, []extent{{logical: mib, physical: 100*mib + 4096, length: 2 * mib}})
	second := x.split(nil, piece{file: "b", length: 5 * mib}, []extent{{logical: 0, physical: 100 * mib, length: 3 * mib}})
	want := [][]piece{{{file: "a", length: 4 * mib}}, {
		{file: "b", length: 4096},
		{file: "b", at: 4096, length: 2 * mib, source: "a", sourceAt: mib},
		{file: "b", at: 2*mib + 4096, length: 3*mib - 4096},
	}}
	if diff := cmp.Diff(want, [][]piece{first, second}, cmp.AllowUnexported(piece{})); diff != "" {
		t.Error(diff)
	}
}

func FuzzExtract(f *testing.F) {
	f.Add(sample(f))
	f.Fuzz(func(t *testing.T, archive []byte) {
		outer := t.TempDir()
		dir := filepath.Join(outer, "tree")
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		_ = extract(dir, archive) // most inputs are invalid
		if entries, err := os.ReadDir(outer); err != nil || len(entries) != 1 {
			t.Errorf("next to the tree: %v, %v", entries, err)
		}
	})
}
