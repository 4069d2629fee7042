package beneath

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOpen(t *testing.T) {
	top := t.TempDir()
	if err := errors.Join(os.MkdirAll(top+"/a/b", 0o700), os.Symlink("a", top+"/in"), os.Symlink(t.TempDir(), top+"/out"), os.WriteFile(top+"/file", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	for sub, want := range map[string]error{
		"": nil, "a/b": nil, "in/b": unix.ELOOP, "out": unix.ELOOP, "..": unix.EXDEV, top: unix.EXDEV, "file": unix.ENOTDIR, "none": unix.ENOENT,
	} {
		dir, err := Open(top, sub)
		if _ = dir.Close(); !errors.Is(err, want) {
			t.Errorf("%q: %v; want %v", sub, err, want)
		}
	}
}
