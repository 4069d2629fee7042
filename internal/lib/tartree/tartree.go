// Package tartree writes a directory as a tar stream, on any operating system. It has no state.
package tartree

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
)

// Options adapt a stream to its receiver.
type Options struct {
	// Top is the name of the directory itself. Empty sends only its contents.
	Top string
	// NoHardLinks sends each name of a file as a separate file.
	NoHardLinks bool
	// Edit, if not nil, may change a header, and reports whether to send the entry.
	Edit func(*tar.Header) bool
}

// Write writes the tree at dir with its links, permissions and modification times. It follows dir itself if that is a link. Every special
// file gets the type of a FIFO.
func Write(ctx context.Context, w io.Writer, dir string, opt Options) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	p := packer{Options: opt, to: tar.NewWriter(w), seen: map[inode]string{}}
	err = filepath.WalkDir(dir, func(at string, d fs.DirEntry, err error) error {
		if err := errors.Join(err, ctx.Err()); err != nil || at == dir && opt.Top == "" {
			return err
		}
		rel, err := filepath.Rel(dir, at)
		if err != nil {
			return err
		}
		return p.add(at, path.Join(opt.Top, filepath.ToSlash(rel)), d)
	})
	if err != nil {
		return err
	}
	return p.to.Close()
}

type packer struct {
	Options
	to   *tar.Writer
	seen map[inode]string
}

// inode identifies a file under any of its names.
type inode struct{ device, number uint64 }

func (p *packer) add(at, name string, d fs.DirEntry) error {
	info, err := d.Info()
	if err != nil {
		return err
	}
	h := &tar.Header{Name: name, Mode: int64(info.Mode().Perm()), ModTime: info.ModTime(), Format: tar.FormatPAX, Typeflag: tar.TypeFifo}
	for bit, flag := range map[int64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if info.Mode()&flag != 0 {
			h.Mode |= bit
		}
	}
	switch {
	case info.IsDir():
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
	case info.Mode().Type() == fs.ModeSymlink:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = os.Readlink(at); err != nil {
			return err
		}
	case info.Mode().IsRegular():
		if h.Typeflag, h.Linkname = tar.TypeLink, p.firstName(name, info); h.Linkname == "" {
			h.Typeflag, h.Size = tar.TypeReg, info.Size()
		}
	}
	if p.Edit != nil && !p.Edit(h) {
		return nil
	}
	if err := p.to.WriteHeader(h); err != nil || h.Size == 0 {
		return err
	}
	return p.content(at, h.Size)
}

// firstName returns the name under which a file was sent before, or "".
func (p *packer) firstName(name string, info fs.FileInfo) string {
	id, linked := inodeOf(info)
	first := p.seen[id]
	if linked && first == "" && !p.NoHardLinks {
		p.seen[id] = name
	}
	return first
}

func (p *packer) content(at string, size int64) error {
	f, err := os.Open(at) //nolint:gosec // The caller chose the tree.
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // It was only read.
	if _, err = io.CopyN(p.to, f, size); errors.Is(err, io.EOF) {
		return fmt.Errorf("%s shrank while it was being copied: try again", at)
	}
	return err
}
