package tree

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
)

// Extractor recreates a tree from the entries of Write. It writes only below its directory.
type Extractor struct {
	root   *os.Root
	prefix string
	// file is the last regular file, which pieces may follow. head is its entry.
	file *os.File
	head *tar.Header
	size int64
	// dirs get their metadata last, because new files would change their times and inherit their ACLs.
	dirs []*tar.Header
}

// NewExtractor returns an Extractor for an empty directory, and the prefix that was passed to Write. The caller closes it.
func NewExtractor(dir, prefix string) (*Extractor, error) {
	root, err := os.OpenRoot(dir)
	return &Extractor{root: root, prefix: prefix}, err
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
		x.dirs = append(x.dirs, h)
		return x.root.Mkdir(name, 0o700)
	case tar.TypeSymlink:
		return errors.Join(x.root.Symlink(h.Linkname, name), x.root.Lchown(name, h.Uid, h.Gid))
	case tar.TypeLink:
		return x.root.Link(x.nameOf(h.Linkname), name)
	case tar.TypeReg:
		if x.size = h.Size; h.PAXRecords[sizeRecord] != "" {
			if x.size, err = number(h, sizeRecord); err != nil {
				return err
			}
		}
		if x.file, err = x.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return err
		}
		x.head = h
		if err := x.file.Truncate(x.size); err != nil {
			return err
		}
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
	from, err := x.root.Open(x.nameOf(source))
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
	return x.setMetadata(f, x.head)
}

// setMetadata also closes the file.
func (x *Extractor) setMetadata(f *os.File, h *tar.Header) error {
	m := backup.Metadata{UID: h.Uid, GID: h.Gid, Mode: uint32(h.Mode & 0o7777), Attrs: map[string][]byte{}}
	for record, value := range h.PAXRecords {
		escaped, isAttr := strings.CutPrefix(record, attrPrefix)
		if name, err := url.QueryUnescape(escaped); isAttr && err == nil {
			m.Attrs[name] = []byte(value)
		}
	}
	return errors.Join(m.Apply(f), f.Close(), x.root.Chtimes(x.nameOf(h.Name), h.ModTime, h.ModTime))
}

// Finish completes the tree after the last entry, and flushes it.
func (x *Extractor) Finish() error {
	if err := x.closeFile(); err != nil {
		return err
	}
	for _, h := range slices.Backward(x.dirs) {
		dir, err := x.root.Open(x.nameOf(h.Name))
		if err == nil {
			err = x.setMetadata(dir, h)
		}
		if err != nil {
			return err
		}
	}
	top, err := x.root.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(top.Fd())), top.Close())
}

// Close releases the Extractor's descriptors.
func (x *Extractor) Close() {
	if x.file != nil {
		_ = x.file.Close() // the tree is incomplete
	}
	_ = x.root.Close() // only used for lookups
}
