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
	"strconv"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/filetree"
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
	links  filetree.Links
	blocks blockIndex
}

// Write adds the contents of dir to an archive, with a prefix before each name. It skips FIFOs, sockets and devices.
func Write(ctx context.Context, to *tar.Writer, dir, prefix string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	w := &writer{to: to, prefix: prefix, links: filetree.Links{}, blocks: blockIndex{}}
	return errors.Join(filetree.Walk(ctx, root, w.add), root.Close())
}

func (w *writer) add(ctx context.Context, dir *os.Root, info fs.FileInfo, name string) error {
	h, f, err := w.links.Header(dir, info, name)
	if err != nil || h.Typeflag == tar.TypeFifo {
		return err
	}
	if h.Name = w.prefix + name; h.Typeflag == tar.TypeLink {
		h.Linkname = w.prefix + h.Linkname
	}
	if f == nil {
		return w.to.WriteHeader(h)
	}
	defer func() { _ = f.Close() }() // read-only
	attrs, err := filetree.Attrs(f)
	if err != nil {
		return err
	}
	for attr, value := range attrs {
		h.PAXRecords[attrPrefix+url.QueryEscape(attr)] = string(value)
	}
	if info.IsDir() {
		return w.to.WriteHeader(h)
	}
	return w.addFile(ctx, f, h, h.Size)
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
	h.Size, h.PAXRecords[sizeRecord] = 0, strconv.FormatInt(size, 10)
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
