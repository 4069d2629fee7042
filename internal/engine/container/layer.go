package container

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	whiteoutPrefix = ".wh."
	opaqueMarker   = ".wh..wh..opq"
	paxXattr       = "SCHILY.xattr."
	overlayXattr   = "trusted.overlay."

	tarBlock = 512
	// maxXattr is the kernel's limit on an attribute's value, and on the list of names.
	maxXattr = 64 << 10
)

// layerWriter converts the upper directory of an overlay into a sparse OCI layer.
type layerWriter struct {
	upper string
	out   *os.File
	at    int64 // in out
	// links has the first name of each file that has several, by inode.
	links map[uint64]string
	buf   []byte
}

// writeLayer writes the layer of a frozen guest to a new file.
func writeLayer(ctx context.Context, upper, file string) (engine.Saved, error) {
	out, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, fileMode) //nolint:gosec // in the caller's directory
	if err != nil {
		return engine.Saved{}, err
	}
	w := &layerWriter{upper: upper, out: out, links: map[uint64]string{}, buf: make([]byte, 1<<20)}
	err = filepath.WalkDir(upper, func(file string, _ fs.DirEntry, err error) error {
		name, below := strings.CutPrefix(file, upper+"/")
		if err = errors.Join(err, ctx.Err()); err != nil || !below {
			return err
		}
		if err := w.entry(name); err != nil {
			return fmt.Errorf("layer entry %.200q: %w", name, err)
		}
		return nil
	})
	if err == nil {
		err = errors.Join(out.Truncate(w.at+2*tarBlock), out.Sync()) // two zero blocks end an archive
	}
	saved := engine.Saved{Bytes: max(guestdisk.Allocated(out), tarBlock)}
	return saved, errors.Join(err, out.Close())
}

// entry writes one file. It omits sockets.
func (w *layerWriter) entry(name string) error {
	if strings.HasPrefix(path.Base(name), whiteoutPrefix) {
		return errdefs.Invalidf("it cannot be part of an image's layer, where names that start with %q mark deletions: remove or rename it", whiteoutPrefix)
	}
	file := filepath.Join(w.upper, name)
	var st unix.Stat_t
	if err := unix.Lstat(file, &st); err != nil {
		return err
	}
	h := &tar.Header{Name: name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: time.Unix(st.Mtim.Unix()), Format: tar.FormatPAX}
	kind := st.Mode & unix.S_IFMT
	switch first, linked := w.links[st.Ino]; {
	case kind == unix.S_IFSOCK:
		return nil
	case kind == unix.S_IFCHR && st.Rdev == 0:
		return w.marker(path.Join(path.Dir(name), whiteoutPrefix+path.Base(name)), h.ModTime)
	case linked:
		h.Typeflag, h.Linkname = tar.TypeLink, first
		return w.header(h)
	case kind != unix.S_IFDIR && st.Nlink > 1:
		w.links[st.Ino] = name
	}
	opaque, err := w.readXattrs(file, h)
	if err == nil {
		err = setType(h, file, &st)
	}
	if err == nil {
		err = w.header(h)
	}
	switch {
	case err != nil:
		return err
	case opaque:
		return w.marker(path.Join(name, opaqueMarker), h.ModTime)
	case h.Size > 0:
		return w.content(file, h.Size)
	}
	return nil
}

// setType sets the fields of a header that depend on the file's type.
func setType(h *tar.Header, file string, st *unix.Stat_t) (err error) {
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		h.Typeflag, h.Size = tar.TypeReg, st.Size
	case unix.S_IFDIR:
		h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
	case unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
		h.Linkname, err = os.Readlink(file)
	case unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	case unix.S_IFCHR:
		h.Typeflag, h.Devmajor, h.Devminor = tar.TypeChar, int64(unix.Major(st.Rdev)), int64(unix.Minor(st.Rdev))
	default:
		h.Typeflag, h.Devmajor, h.Devminor = tar.TypeBlock, int64(unix.Major(st.Rdev)), int64(unix.Minor(st.Rdev))
	}
	return err
}

// readXattrs adds a file's extended attributes to its header, except the overlay's and the host's security labels. It reports whether the
// file is a directory that hides the image's.
func (w *layerWriter) readXattrs(file string, h *tar.Header) (opaque bool, err error) {
	n, err := unix.Llistxattr(file, w.buf[:maxXattr])
	if err != nil {
		return false, fmt.Errorf("list attributes: %w", err)
	}
	for name := range strings.FieldsFuncSeq(string(w.buf[:n]), func(r rune) bool { return r == 0 }) {
		n, err := unix.Lgetxattr(file, name, w.buf[:maxXattr])
		switch {
		case err != nil:
			return false, fmt.Errorf("read attribute %.100q: %w", name, err)
		case name == overlayXattr+"redirect":
			return false, errdefs.Unsupportedf("it is a renamed directory of the image, which a layer cannot record")
		case name == overlayXattr+"opaque":
			opaque = string(w.buf[:n]) == "y"
		case !strings.HasPrefix(name, overlayXattr) && name != "security.selinux":
			if h.PAXRecords == nil {
				h.PAXRecords = map[string]string{}
			}
			h.PAXRecords[paxXattr+name] = string(w.buf[:n])
		}
	}
	return opaque, nil
}

func (w *layerWriter) marker(name string, at time.Time) error {
	return w.header(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: fileMode, ModTime: at})
}

func (w *layerWriter) header(h *tar.Header) error {
	var head bytes.Buffer
	if err := tar.NewWriter(&head).WriteHeader(h); err != nil {
		return err
	}
	n, err := w.out.WriteAt(head.Bytes(), w.at)
	w.at += int64(n)
	return err
}

// content copies a file's data, and keeps its holes.
func (w *layerWriter) content(file string, size int64) error {
	f, err := os.OpenFile(file, os.O_RDONLY|unix.O_NOFOLLOW, 0) //nolint:gosec // the walk follows no link, and the guest is frozen
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	err = sparse.Extents(f, size, func(at, length int64) error {
		_, err := io.CopyBuffer(io.NewOffsetWriter(w.out, w.at+at), io.NewSectionReader(f, at, min(length, size-at)), w.buf)
		return err
	})
	w.at += (size + tarBlock - 1) / tarBlock * tarBlock
	return err
}
