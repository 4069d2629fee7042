package guestcmd

import (
	"archive/tar"
	"bufio"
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
	"time"

	"github.com/cloister-dev/cloister/internal/lib/tartree"
)

const specialFiles = "devices, FIFOs and sockets cannot be copied"

// copyTreeIn uploads the directory local as remote.
func (c *Copier) copyTreeIn(ctx context.Context, local, remote string) error {
	if g := c.olderAgent(ctx); g != nil {
		return c.complete(c.sendFiles(ctx, g, local, remote), olderAgentFiles)
	}
	opt := tartree.Options{NoHardLinks: c.NoHardLinks, Edit: c.editUpload}
	if remote = path.Clean(remote); leaf(remote) != "" && !c.Guest.IsDir(ctx, remote) { // a new directory gets the mode and the time of its source
		remote, opt.Top = path.Dir(remote), path.Base(remote)
	}
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		buffered := bufio.NewWriterSize(w, 256<<10)
		err := tartree.Write(ctx, buffered, local, opt)
		if err == nil {
			err = buffered.Flush()
		}
		_ = w.CloseWithError(err) // never fails
		sent <- err
	}()
	err := c.Guest.PutTree(ctx, remote, r)
	_ = r.CloseWithError(io.ErrClosedPipe) // never fails; stops the sender
	if packErr := <-sent; packErr != nil && !errors.Is(packErr, io.ErrClosedPipe) {
		return packErr // the cause of the truncated upload
	}
	return c.complete(err, specialFiles)
}

func (c *Copier) editUpload(h *tar.Header) bool {
	if h.Typeflag == tar.TypeFifo {
		c.skipped = append(c.skipped, h.Name)
		return false
	}
	h.Mode = int64(c.remoteMode(fs.FileMode(h.Mode))) //nolint:gosec // 12 bits
	return true
}

// download is a local directory that is being filled. The remote names are untrusted, and cannot escape it.
type download struct {
	root *os.Root
	dirs []directory
}

type directory struct {
	name string
	attributes
}

// copyTreeOut downloads the directory remote as local, which gets the given attributes if it is new.
func (c *Copier) copyTreeOut(ctx context.Context, remote, local string, top attributes) (err error) {
	var d download
	if _, err := os.Stat(local); errors.Is(err, fs.ErrNotExist) {
		d.dirs = []directory{{".", top}}
	}
	if err := os.MkdirAll(local, 0o755); err != nil { //nolint:gosec // as mkdir -p does
		return err
	}
	if d.root, err = os.OpenRoot(local); err != nil {
		return err
	}
	defer func() { _ = d.root.Close() }() // read-only
	if g := c.olderAgent(ctx); g != nil {
		err = c.complete(c.receiveFiles(ctx, g, &d, remote, "."), olderAgentFiles)
	} else {
		err = c.complete(c.receiveTree(ctx, &d, remote), specialFiles)
	}
	for _, dir := range slices.Backward(d.dirs) { // last, so that read-only directories can be filled
		err = errors.Join(err, d.root.Chtimes(dir.name, time.Time{}, dir.modified), d.root.Chmod(dir.name, dir.mode))
	}
	return err
}

func (d *download) makeDir(name string, a attributes) error {
	err := d.root.MkdirAll(name, 0o700)
	if err == nil {
		d.dirs = append(d.dirs, directory{name, a})
	}
	return err
}

func (c *Copier) receiveTree(ctx context.Context, d *download, remote string) error {
	body, err := c.Guest.Tree(ctx, remote)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }() // read below
	for all := tar.NewReader(body); ; {
		h, err := all.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("copy %s: the response was interrupted: %w", remote, err)
		}
		if err := c.unpackOne(d, h, all); err != nil {
			return err
		}
	}
}

func relative(name string) string { return strings.TrimPrefix(path.Clean("/"+name), "/") }

func (c *Copier) unpackOne(d *download, h *tar.Header, from io.Reader) error {
	name, a := relative(h.Name), attributes{c.localMode(h.FileInfo().Mode()), h.ModTime}
	switch h.Typeflag {
	case tar.TypeDir:
		return d.makeDir(name, a)
	case tar.TypeReg:
		return replaceFile(d.root, name, a, func(w io.Writer) error {
			_, err := io.Copy(w, from)
			return err
		})
	case tar.TypeSymlink:
		return replaceWith(d.root, name, func(partial string) error {
			if err := d.root.Symlink(h.Linkname, partial); err != nil {
				return err
			}
			tartree.SetLinkTime(filepath.Join(d.root.Name(), partial), h.ModTime)
			return nil
		})
	case tar.TypeLink:
		return replaceWith(d.root, name, func(partial string) error { return d.root.Link(relative(h.Linkname), partial) })
	}
	c.skipped = append(c.skipped, name)
	return nil
}
