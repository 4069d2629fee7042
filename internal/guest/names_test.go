package guest

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

func TestNonUTF8Names(t *testing.T) {
	a := newAgent(t)
	ctx := t.Context()
	must(t, os.MkdirAll(filepath.Join(a.home, "d/na\xefve"), 0o755))
	must(t, os.WriteFile(filepath.Join(a.home, "d/na\xefve/caf\xe9"), []byte("text"), 0o644))
	must(t, os.Symlink("na\xefve/caf\xe9", filepath.Join(a.home, "d/link")))
	list, err := a.fs.ListDir(ctx, &filesystem.ListDirRequest{Path: "d", Depth: 2})
	must(t, err)
	var got []string
	for _, e := range list.GetEntries() {
		got = append(got, e.GetPath()[len(a.home):])
	}
	const file = "/d/na\uFFFDve/caf\uFFFD"
	if want := []string{"/d/link", "/d/na\uFFFDve", file}; !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
	info, err := a.fs.Stat(ctx, &filesystem.StatRequest{Path: "d/link"})
	if err != nil || info.GetEntry().GetSymlinkTarget() != a.home+file {
		t.Errorf("link: %v, %v", info, err)
	}
	// The file is accessible by its listed path.
	if status, body, _ := a.do(t, http.MethodGet, "/files?path="+a.home+"/d/na%EF%BF%BDve/caf%EF%BF%BD", nil); status != http.StatusOK || body != "text" {
		t.Errorf("read: status %d, %s", status, body)
	}
	w := a.watch(t, &filesystem.WatchDirRequest{Path: "d", Recursive: true, IncludeEntry: true})
	_, err = a.fs.Move(ctx, &filesystem.MoveRequest{Source: file[1:], Destination: "d/plain"})
	must(t, err)
	w.until("RENAME na\uFFFDve/caf\uFFFD", "CREATE plain")
	_, err = a.fs.Remove(ctx, &filesystem.RemoveRequest{Path: "d/na\uFFFDve"})
	must(t, err)
	w.until("REMOVE na\uFFFDve")
	if left, err := os.ReadDir(filepath.Join(a.home, "d")); err != nil || len(left) != 2 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestAmbiguousNonUTF8Names(t *testing.T) {
	a := newAgent(t)
	for _, name := range []string{"x\xe8", "x\xe9"} {
		must(t, os.WriteFile(filepath.Join(a.home, name), nil, 0o644))
	}
	remove := func() error {
		_, err := a.fs.Remove(t.Context(), &filesystem.RemoveRequest{Path: "x\uFFFD"})
		return err
	}
	wantCode(t, remove(), connect.CodeInvalidArgument, "2 files")
	// A name that really contains U+FFFD takes precedence.
	must(t, os.WriteFile(filepath.Join(a.home, "x\uFFFD"), nil, 0o644))
	must(t, remove())
	if left, err := os.ReadDir(a.home); err != nil || len(left) != 2 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestForbiddenFileIsNoServerError covers writes to /proc and to read-only volumes.
func TestForbiddenFileIsNoServerError(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EPERM, syscall.EACCES, syscall.EROFS} {
		if got := statusOf(&os.PathError{Op: "chown", Path: "file", Err: errno}); got != http.StatusForbidden {
			t.Errorf("%v: status %d", errno, got)
		}
	}
}
