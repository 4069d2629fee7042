package volume

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// serveFileRequest sends a file request to a host.
func (k *Manager) serveFileRequest(t *testing.T, method, target string, body *bytes.Buffer) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	k.Content(func(context.Context) bool { return true }).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, "/volumes/"+target, body))
	return w
}

// describeTree lists what is in a directory, with owners, links and contents.
func describeTree(t *testing.T, dir string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", `find . \( -type f -printf '%P %m %U %n %T@ %s ' -exec sha256sum {} \; \) -o -type l -printf '%P %l %n %T@\n' -o -printf '%P %m %U %T@\n' | LC_ALL=C sort`)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// TestTreeToAnotherNode checks that a volume is copied exactly to another host.
func TestTreeToAnotherNode(t *testing.T) {
	one, two := newTestManager(t), newTestManager(t)
	from, files := one.createTestVolume(t)
	to, there := two.createTestVolume(t)
	at := func(name string) string { return filepath.Join(files, name) }
	err := errors.Join(
		os.MkdirAll(at("a/b"), 0o750), os.WriteFile(at("a/b/\xff"), []byte("text"), 0o640), os.Symlink("/etc/passwd", at("a/link")), os.Link(at("a/b/\xff"), at("same")),
		os.Link(at("a/link"), at("same link")), exec.Command("touch", "-h", "-d", "2002-02-02", at("a/link")).Run(),
		os.WriteFile(at("hole"), []byte("x"), 0o600), os.Truncate(at("hole"), 8<<20), os.Lchown(at("a/b"), 1000, 1000), os.Chmod(files, 0o777),
	)
	if err != nil {
		t.Fatal(err)
	}
	sent := one.serveFileRequest(t, "GET", string(from)+"/tree?exact=true", &bytes.Buffer{})
	if got := two.serveFileRequest(t, "PUT", string(to)+"/tree?exact=true", sent.Body); got.Code != 204 {
		t.Fatalf("%d %s", got.Code, got.Body)
	}
	if diff := cmp.Diff(describeTree(t, files), describeTree(t, there)); diff != "" {
		t.Errorf("(-sent +received):\n%s", diff)
	}
}

func TestUploadedTreeRetainsTimes(t *testing.T) {
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	put := func(entries ...*tar.Header) *httptest.ResponseRecorder {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for _, h := range entries {
			_ = w.WriteHeader(h)
		}
		_ = w.Close()
		return k.serveFileRequest(t, "PUT", string(id)+"/tree?times=true", &b)
	}
	for _, at := range []time.Time{time.Unix(1_700_000_000, 0), time.Unix(0, 0)} { // the second upload replaces the first
		put(&tar.Header{Name: "d/", Typeflag: tar.TypeDir, Mode: 0o700, ModTime: at}, &tar.Header{Name: "d/f", Mode: 0o600, ModTime: at})
		for _, name := range []string{"d", "d/f"} {
			if info, err := os.Stat(filepath.Join(files, name)); err != nil || !info.ModTime().Equal(at) {
				t.Errorf("%s: %v, %v; want the time %s", name, info, err, at)
			}
		}
	}
	if got := put(&tar.Header{Name: "d"}).Body.String(); !strings.Contains(got, `"d": a file cannot replace a directory`) {
		t.Errorf("a file in place of a directory: %s", got)
	}
}

// TestTreeRetainsSmallHoles checks that a file does not need more disk space after a move.
func TestTreeRetainsSmallHoles(t *testing.T) {
	k := newTestManager(t)
	from, files := k.createTestVolume(t)
	to, there := k.createTestVolume(t)
	want := bytes.Repeat(append([]byte{1}, make([]byte, 128<<10-1)...), 32)
	if err := os.WriteFile(filepath.Join(files, "sparse"), want, 0o600); err != nil {
		t.Fatal(err)
	}
	k.serveFileRequest(t, "PUT", string(to)+"/tree?exact=true", k.serveFileRequest(t, "GET", string(from)+"/tree?exact=true", &bytes.Buffer{}).Body)
	var st syscall.Stat_t
	got, err := os.ReadFile(filepath.Join(there, "sparse"))
	if err = errors.Join(err, syscall.Stat(filepath.Join(there, "sparse"), &st)); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the copy differs: %d bytes, %v", len(got), err)
	}
	if used := st.Blocks * 512; used > int64(len(want))/2 {
		t.Errorf("the copy uses %d bytes for %d, which are mostly zeros", used, len(want))
	}
}

func TestTreeSendsNoHoles(t *testing.T) {
	k := newTestManager(t)
	from, files := k.createTestVolume(t)
	to, there := k.createTestVolume(t)
	for name, offsets := range map[string][]int64{"empty": nil, "head": {0}, "GNU.sparse.map": {1 << 20, 1<<20 + 8<<10, 8<<20 + 1, 16<<20 - 3}} {
		f, err := os.Create(filepath.Join(files, name))
		for _, at := range offsets {
			err = errors.Join(err, second(f.WriteAt([]byte("xyz"), at)))
		}
		if err := errors.Join(err, f.Truncate(16<<20), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	sent := k.serveFileRequest(t, "GET", string(from)+"/tree?exact=true", &bytes.Buffer{}).Body
	if sent.Len() > 1<<20 {
		t.Errorf("sent %d bytes", sent.Len())
	}
	k.serveFileRequest(t, "PUT", string(to)+"/tree?exact=true", sent)
	if diff := cmp.Diff(describeTree(t, files), describeTree(t, there)); diff != "" {
		t.Errorf("(-sent +received):\n%s", diff)
	}
}

func TestSparseMapHasALimit(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "holes"))
	const step, count = 2 * minHole, maxExtents + 2
	for i := range int64(count) {
		err = errors.Join(err, second(f.WriteAt([]byte{1}, i*step)))
	}
	data, total, extentsErr := dataExtents(f, (count-1)*step+1)
	if err := errors.Join(err, extentsErr); err != nil || len(data) != maxExtents || data[maxExtents-1].length != 2*step+1 {
		t.Fatalf("%d extents: %v", len(data), err)
	}
	var sent bytes.Buffer
	s := &treeSender{to: tar.NewWriter(&sent), raw: &sent}
	err = s.sendSparse(f, tar.Header{Name: "holes", Size: (count-1)*step + 1, Format: tar.FormatPAX, PAXRecords: map[string]string{}}, data, total)
	h, readErr := tar.NewReader(&sent).Next()
	if err := errors.Join(err, readErr, f.Close()); err != nil || h.Size != (count-1)*step+1 {
		t.Errorf("%+v, %v", h, err)
	}
}

func TestMovedFileInheritsNoACL(t *testing.T) {
	// The version, and entries for the owner, user 1000, the group, the mask and others.
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x07\x00\xe8\x03\x00\x00" +
		"\x04\x00\x05\x00\xff\xff\xff\xff" + "\x10\x00\x07\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"
	k := newTestManager(t)
	from, files := k.createTestVolume(t)
	to, there := k.createTestVolume(t)
	if err := errors.Join(os.WriteFile(files+"/older", nil, 0o640), syscall.Setxattr(files, "system.posix_acl_default", []byte(acl), 0)); err != nil {
		t.Fatal(err)
	}
	k.serveFileRequest(t, "PUT", string(to)+"/tree?exact=true", k.serveFileRequest(t, "GET", string(from)+"/tree?exact=true", &bytes.Buffer{}).Body)
	if _, err := syscall.Getxattr(there+"/older", "system.posix_acl_access", nil); !errors.Is(err, syscall.ENODATA) {
		t.Errorf("the file has an ACL: %v", err)
	}
	if _, err := syscall.Getxattr(there, "system.posix_acl_default", nil); err != nil {
		t.Errorf("the directory's default ACL: %v", err)
	}
}

func TestTreeUploadCannotEscapeVolume(t *testing.T) {
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	outside := t.TempDir()
	if err := os.Symlink(outside, filepath.Join(files, "out")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"../../escaped", "out/escaped"} {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		if err := errors.Join(w.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeReg, Size: 1, Mode: 0o666}), second(w.Write([]byte("x"))), w.Close()); err != nil {
			t.Fatal(err)
		}
		k.serveFileRequest(t, "PUT", string(id)+"/tree?path=/", &b)
	}
	if left, err := os.ReadDir(outside); err != nil || len(left) > 0 {
		t.Errorf("written outside: %v, %v", left, err)
	}
	if _, err := os.Stat(filepath.Join(files, "escaped")); err != nil {
		t.Errorf("a path with .. was not confined to the volume: %v", err)
	}
	if got := k.serveFileRequest(t, "PUT", string(id)+"/tree?path=/", bytes.NewBufferString("no tar")); got.Code != 400 {
		t.Errorf("invalid tar stream: %d %s", got.Code, got.Body)
	}
}

func second(_ int, err error) error { return err }
