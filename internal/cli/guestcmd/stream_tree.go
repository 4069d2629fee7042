package guestcmd

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// treeFiles is implemented by Files that transfer a directory as one tar stream.
type treeFiles interface {
	PutTree(ctx context.Context, remote string, packed io.Reader) error
	Tree(ctx context.Context, remote string) (io.ReadCloser, error)
}

// sendTree uploads the directory local as remote. The files become writable by every user of a sandbox, and executables stay executable.
func (c *Copier) sendTree(ctx context.Context, to treeFiles, local, remote string) error {
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := c.pack(ctx, w, local)
		_ = w.CloseWithError(err) // never fails
		sent <- err
	}()
	err := to.PutTree(ctx, remote, r)
	_ = r.CloseWithError(io.ErrClosedPipe) // never fails; stops the sender
	if packErr := <-sent; packErr != nil && !errors.Is(packErr, io.ErrClosedPipe) {
		return packErr // the cause of the truncated upload
	}
	return err
}

func (c *Copier) pack(ctx context.Context, w io.Writer, local string) error {
	to := tar.NewWriter(w)
	local, err := filepath.EvalSymlinks(local) // follow a source that is itself a link
	if err != nil {
		return err
	}
	err = filepath.WalkDir(local, func(at string, d fs.DirEntry, err error) error {
		if err != nil || at == local {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		rel, err := filepath.Rel(local, at)
		if err != nil {
			return err
		}
		return c.packOne(to, d, at, filepath.ToSlash(rel))
	})
	if err != nil {
		return err
	}
	return to.Close()
}

func (c *Copier) packOne(to *tar.Writer, d fs.DirEntry, at, rel string) error {
	h := &tar.Header{Name: rel, Mode: 0o666, Format: tar.FormatPAX}
	switch d.Type() { //nolint:exhaustive // other types are skipped
	case fs.ModeDir:
		h.Typeflag, h.Name, h.Mode = tar.TypeDir, rel+"/", 0o777
		return to.WriteHeader(h)
	case fs.ModeSymlink:
		target, err := os.Readlink(at)
		if err != nil {
			return err
		}
		h.Typeflag, h.Linkname = tar.TypeSymlink, target
		return to.WriteHeader(h)
	case 0:
	default:
		c.Skipped++
		return nil
	}
	f, err := os.Open(at) //nolint:gosec // the path comes from the user
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	h.Typeflag, h.Size = tar.TypeReg, info.Size()
	if info.Mode()&0o111 != 0 {
		h.Mode = 0o777
	}
	if err := to.WriteHeader(h); err != nil {
		return err
	}
	n, err := io.Copy(to, io.LimitReader(f, h.Size))
	if err == nil && n < h.Size {
		err = fmt.Errorf("%s shrank while it was being copied: try again", at)
	}
	return err
}

// receiveTree downloads the directory remote as local, which gets mode if it is new. The volume's names are untrusted, and must not escape
// local.
func (c *Copier) receiveTree(ctx context.Context, from treeFiles, remote, local string, mode fs.FileMode) error {
	body, err := from.Tree(ctx, remote)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }() // read below
	dirs := []*tar.Header{}
	if _, err := os.Stat(local); errors.Is(err, fs.ErrNotExist) {
		dirs = append(dirs, &tar.Header{Name: ".", Mode: int64(mode.Perm())})
	}
	if err := os.MkdirAll(local, newDirMode); err != nil {
		return err
	}
	root, err := os.OpenRoot(local)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // read-only
	for all := tar.NewReader(body); ; {
		h, err := all.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return fmt.Errorf("copy %s: the response was interrupted: %w", remote, err)
		}
		h.Name = strings.TrimPrefix(path.Clean("/"+h.Name), "/")
		if h.Typeflag == tar.TypeDir {
			dirs = append(dirs, h)
		}
		if err := c.unpackOne(root, h, all); err != nil {
			return err
		}
	}
	var failed []error
	for _, d := range slices.Backward(dirs) { // last, so that read-only directories can be filled
		failed = append(failed, root.Chmod(d.Name, fs.FileMode(d.Mode)&fs.ModePerm)) //nolint:gosec // 9 bits
	}
	return errors.Join(failed...)
}

func (c *Copier) unpackOne(root *os.Root, h *tar.Header, from io.Reader) error {
	switch h.Typeflag {
	case tar.TypeDir:
		err := root.Mkdir(h.Name, 0o700)
		if errors.Is(err, fs.ErrExist) {
			return nil
		}
		return err
	case tar.TypeSymlink:
		if err := root.Remove(h.Name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return root.Symlink(h.Linkname, h.Name)
	case tar.TypeReg:
	default:
		c.Skipped++
		return nil
	}
	return replaceFile(root, h.Name, h.FileInfo().Mode().Perm(), func(w io.Writer) error {
		_, err := io.Copy(w, from)
		return err
	})
}
