//go:build linux

package origin

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func requireRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("trusted attributes need root")
	}
}

func TestCopiesKeepTheirOrigin(t *testing.T) {
	requireRoot(t)
	var files [3]*os.File
	for i, name := range []string{"first", "copy", "second copy"} {
		f, err := os.Create(filepath.Join(t.TempDir(), name))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		if files[i] = f; i > 0 {
			Set(f, Of(files[i-1]))
		}
	}
	var st syscall.Stat_t
	if err := syscall.Fstat(int(files[0].Fd()), &st); err != nil {
		t.Fatal(err)
	}
	last := int(files[2].Fd())
	if !Was(last, st.Ino, 0) || Was(last, st.Ino+1<<40, 0) || Was(int(files[0].Fd()), st.Ino, 0) {
		t.Errorf("the second copy of inode %d has the identities %q", st.Ino, Of(files[2]))
	}
}

func TestCopyHidesOnlyItsOwnChanges(t *testing.T) {
	requireRoot(t)
	dir, changed := t.TempDir(), time.Now().Add(-time.Hour)
	before, after := changed.Add(-time.Second), changed.Add(time.Second)
	for _, last := range []time.Time{changed, time.Now()} { // the second is a copy of the unchanged copy
		MarkCopy(dir, last)
		var st syscall.Stat_t
		if err := syscall.Stat(dir, &st); err != nil {
			t.Fatal(err)
		}
		if got := UnchangedUntil(dir, after); got.Before(time.Unix(st.Ctim.Unix())) || got.After(time.Now()) {
			t.Errorf("saved after the last change: got %v, want the end of the copy", got)
		}
		if got := UnchangedUntil(dir, before); !got.Equal(before) {
			t.Errorf("saved before the last change: got %v, want %v", got, before)
		}
	}
}
