package guestcmd

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// oneFile has a directory /d with a file f, whose download ends with err.
type oneFile struct {
	Files
	err error
}

func (oneFile) Stat(_ context.Context, remote string) (*filesystem.EntryInfo, error) {
	if remote == "/d/f" {
		return &filesystem.EntryInfo{Path: remote, Type: filesystem.FileType_FILE_TYPE_FILE, Mode: 0o644}, nil
	}
	return &filesystem.EntryInfo{Path: remote, Type: filesystem.FileType_FILE_TYPE_DIRECTORY, Mode: 0o755}, nil
}

func (g oneFile) Download(_ context.Context, _ string, open func() (io.Writer, error)) error {
	w, err := open()
	if err != nil {
		return err
	}
	_, _ = io.WriteString(w, "new")
	return g.err
}

func (g oneFile) Tree(context.Context, string) (io.ReadCloser, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	_ = w.WriteHeader(&tar.Header{Name: "f", Mode: 0o644, Size: 3})
	_, _ = io.WriteString(w, "new")
	_ = w.Close()
	if g.err != nil {
		b.Truncate(514) // within the file
	}
	return io.NopCloser(&b), nil
}

func TestDownloadReplacesFileOnlyWhenComplete(t *testing.T) {
	for end, want := range map[error]string{nil: "new", context.Canceled: "original"} {
		for _, c := range []struct {
			guest         Files
			remote, local string
		}{
			{oneFile{err: end}, "/d/f", "f"},
			{oneFile{err: end}, "/d/f", "link"},
			{oneFile{err: end}, "/d/.", "."},
		} {
			dir := t.TempDir()
			file := filepath.Join(dir, "f")
			if os.WriteFile(file, []byte("original"), 0o600) != nil || os.Symlink("f", filepath.Join(dir, "link")) != nil {
				t.Fatal("the files were not created")
			}
			err := (&Copier{Guest: c.guest}).CopyOut(t.Context(), c.remote, filepath.Join(dir, c.local))
			got, _ := os.ReadFile(file)
			left, _ := os.ReadDir(dir)
			if (err == nil) != (end == nil) || string(got) != want || len(left) != 2 {
				t.Errorf("%+v: %v; the file has %q, and its directory %v", c, err, got, left)
			}
			if info, err := os.Stat(file); err != nil || info.Mode() != fs.FileMode(0o600) {
				t.Errorf("%+v: %v, %v", c, info, err)
			}
		}
	}
}
