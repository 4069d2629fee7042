// Package tree stores a directory tree in a tar archive, with its owners, attributes, hard links, holes and reflinks.
//
// A file with holes or shared blocks is an empty entry with its size, followed by one entry of the same name for each piece. A piece has
// data, or refers to an earlier file. The tree must not change while it is written. Nothing here is safe for concurrent use.
package tree

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"strconv"
	"syscall"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
)

// The PAX records.
const (
	sizeRecord   = "CLOISTER.size"
	offsetRecord = "CLOISTER.offset"
	// A piece without data has lengthRecord bytes of the file sourceRecord, from sourceOffsetRecord on.
	sourceRecord       = "CLOISTER.source"
	sourceOffsetRecord = "CLOISTER.source-offset"
	lengthRecord       = "CLOISTER.length"
	// attrPrefix precedes the escaped name of an extended attribute, which may contain "=".
	attrPrefix = "CLOISTER.xattr."
)

// maxPiece limits the data of a piece, so that a cancellation takes effect soon.
const maxPiece = 256 << 20

type writer struct {
	to     *tar.Writer
	prefix string
	links  map[uint64]string
	blocks blockIndex
}

// Write adds the contents of dir to an archive, with a prefix before each name. It skips FIFOs, sockets and devices.
func Write(ctx context.Context, to *tar.Writer, dir, prefix string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	w := &writer{to: to, prefix: prefix, links: map[uint64]string{}, blocks: blockIndex{}}
	return errors.Join(backup.Walk(ctx, root, w.add), root.Close())
}

func (w *writer) add(ctx context.Context, dir *os.Root, info fs.FileInfo, name string) (err error) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 {
		return nil
	}
	h := &tar.Header{
		Name: w.prefix + name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: info.ModTime(),
		Format: tar.FormatPAX, PAXRecords: map[string]string{},
	}
	if first, met := w.links[st.Ino]; met {
		h.Typeflag, h.Linkname = tar.TypeLink, w.prefix+first
		return w.to.WriteHeader(h)
	}
	if info.Mode().Type() == fs.ModeSymlink {
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = dir.Readlink(path.Base(name)); err != nil {
			return err
		}
		return w.to.WriteHeader(h)
	}
	f, err := dir.Open(path.Base(name))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	attrs, err := backup.Attrs(f)
	if err != nil {
		return err
	}
	for attr, value := range attrs {
		h.PAXRecords[attrPrefix+url.QueryEscape(attr)] = string(value)
	}
	if info.IsDir() {
		h.Typeflag = tar.TypeDir
		return w.to.WriteHeader(h)
	}
	if st.Nlink > 1 {
		w.links[st.Ino] = name
	}
	return w.addFile(ctx, f, h, info.Size())
}

func (w *writer) addFile(ctx context.Context, f *os.File, h *tar.Header, size int64) error {
	var pieces []piece
	shared := sharedExtents(f, size)
	err := sparse.Extents(f, size, func(at, length int64) error {
		pieces = w.blocks.split(pieces, piece{file: h.Name, at: at, length: min(length, size-at)}, shared)
		return nil
	})
	if err != nil {
		return err
	}
	if len(pieces) == 1 && pieces[0].length == size && pieces[0].source == "" {
		return w.addData(h, f, pieces[0])
	}
	h.PAXRecords[sizeRecord] = strconv.FormatInt(size, 10)
	err = w.to.WriteHeader(h)
	for _, p := range pieces {
		if err != nil || ctx.Err() != nil {
			break
		}
		part := &tar.Header{Name: h.Name, Format: tar.FormatPAX, PAXRecords: map[string]string{offsetRecord: strconv.FormatInt(p.at, 10)}}
		if p.source == "" {
			err = w.addData(part, f, p)
			continue
		}
		part.PAXRecords[sourceRecord] = p.source
		part.PAXRecords[sourceOffsetRecord], part.PAXRecords[lengthRecord] = strconv.FormatInt(p.sourceAt, 10), strconv.FormatInt(p.length, 10)
		err = w.to.WriteHeader(part)
	}
	return errors.Join(err, ctx.Err())
}

func (w *writer) addData(h *tar.Header, f *os.File, p piece) error {
	h.Size = p.length
	if err := w.to.WriteHeader(h); err != nil {
		return err
	}
	_, err := io.CopyN(w.to, io.NewSectionReader(f, p.at, p.length), p.length)
	return err
}
