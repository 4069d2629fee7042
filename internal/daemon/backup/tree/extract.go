package tree

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// Extractor recreates a tree from the entries of Write. It writes only below its directory.
type Extractor struct {
	tree   filetree.Extractor
	prefix string
	// file is the last regular file, which pieces may follow. head is its entry.
	file *os.File
	head *tar.Header
	size int64
}

// NewExtractor returns an Extractor for an empty directory, and the prefix that was passed to Write. The caller closes it.
func NewExtractor(dir, prefix string) (*Extractor, error) {
	root, err := os.OpenRoot(dir)
	return &Extractor{tree: filetree.Extractor{Root: root}, prefix: prefix}, err
}

// Add extracts the next entry. Errors: ErrInvalid.
func (x *Extractor) Add(h *tar.Header, content io.Reader) error {
	if err := x.add(h, content); err != nil {
		return fmt.Errorf("extract %.200q: %w", h.Name, err)
	}
	return nil
}

func (x *Extractor) nameOf(entry string) string { return strings.TrimPrefix(entry, x.prefix) }

func (x *Extractor) add(h *tar.Header, content io.Reader) (err error) {
	if _, isPiece := h.PAXRecords[offsetRecord]; isPiece {
		return x.addPiece(h, content)
	}
	if err := x.closeFile(); err != nil {
		return err
	}
	switch name := x.nameOf(h.Name); h.Typeflag {
	case tar.TypeDir:
		return x.tree.Dir(name, metadataOf(h))
	case tar.TypeSymlink:
		return x.tree.Symlink(h.Linkname, name, metadataOf(h))
	case tar.TypeLink:
		return x.tree.Root.Link(x.nameOf(h.Linkname), name)
	case tar.TypeReg:
		if x.size = h.Size; h.PAXRecords[sizeRecord] != "" {
			if x.size, err = number(h, sizeRecord); err != nil {
				return err
			}
		}
		if x.file, err = x.tree.Create(name, x.size); err != nil {
			return err
		}
		x.head = h
		return x.write(0, content)
	}
	return errdefs.Invalidf("unexpected type %q", h.Typeflag)
}

func number(h *tar.Header, record string) (int64, error) {
	n, err := strconv.ParseInt(h.PAXRecords[record], 10, 64)
	if err != nil || n < 0 {
		return 0, errdefs.Invalidf("%s is %.40q: expected a size in bytes", record, h.PAXRecords[record])
	}
	return n, nil
}

func (x *Extractor) addPiece(h *tar.Header, content io.Reader) error {
	at, err := number(h, offsetRecord)
	length, source := h.Size, h.PAXRecords[sourceRecord]
	if err == nil && source != "" {
		length, err = number(h, lengthRecord)
	}
	switch {
	case err != nil:
		return err
	case x.file == nil || x.head.Name != h.Name || length == 0 || length > maxPiece || length > x.size-at:
		return errdefs.Invalidf("the piece of %d bytes at %d is not part of the preceding file", length, at)
	case source == "":
		return x.write(at, content)
	}
	sourceAt, err := number(h, sourceOffsetRecord)
	if err != nil {
		return err
	}
	from, err := x.tree.Root.Open(x.nameOf(source))
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // read-only
	if sparse.Reflink(x.file, at, from, sourceAt, length) == nil {
		return nil
	}
	_, err = io.CopyN(io.NewOffsetWriter(holeWriter{x.file}, at), io.NewSectionReader(from, sourceAt, length), length)
	return err
}

func (x *Extractor) write(at int64, content io.Reader) error {
	_, err := io.Copy(io.NewOffsetWriter(holeWriter{x.file}, at), content)
	return err
}

// holeWriter leaves holes in place of zeros.
type holeWriter struct{ file *os.File }

func (w holeWriter) WriteAt(p []byte, at int64) (int, error) { return sparse.WriteAt(w.file, p, at) }

func (x *Extractor) closeFile() error {
	f := x.file
	if f == nil {
		return nil
	}
	x.file = nil
	return x.tree.CloseWith(f, x.nameOf(x.head.Name), metadataOf(x.head))
}

func metadataOf(h *tar.Header) filetree.Metadata {
	return filetree.MetadataOf(h, func(record string) (string, bool) {
		escaped, isAttr := strings.CutPrefix(record, attrPrefix)
		name, err := url.QueryUnescape(escaped)
		return name, isAttr && err == nil
	})
}

// Finish completes the tree after the last entry, and flushes it.
func (x *Extractor) Finish() error {
	if err := errors.Join(x.closeFile(), x.tree.Finish()); err != nil {
		return err
	}
	return filetree.Flush(x.tree.Root)
}

// Close releases the Extractor's descriptors.
func (x *Extractor) Close() {
	if x.file != nil {
		_ = x.file.Close() // the tree is incomplete
	}
	_ = x.tree.Root.Close() // only used for lookups
}
