package volume

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/origin"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// xattr is the prefix of extended attributes in tar headers.
const xattr = "SCHILY.xattr."

// originRecord is the PAX record with the identities that a file had before it was copied.
const originRecord = "CLOISTER.origin"

// exactParam is the query parameter with which a server requests an exact copy for another node, including owners, attributes and hard links.
// Without it, files are copied as for a user.
const exactParam = "exact"

// sendTree responds with a directory as a tar stream.
func (q *request) sendTree() error {
	info, err := q.root.Stat(q.name)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return errdefs.Invalidf("path %q is not a directory", path.Join("/", q.name))
	}
	top, err := q.root.OpenRoot(q.name)
	if err != nil {
		return err
	}
	defer func() { _ = top.Close() }() // read-only
	q.w.Header().Set("Content-Type", "application/x-tar")
	s := &treeSender{to: tar.NewWriter(q.w), raw: q.w, exact: q.query.Get(exactParam) == "true"}
	if s.exact || q.query.Has("links") {
		s.links = filetree.Links{}
	}
	if s.exact {
		err = s.add(q.r.Context(), top, info, ".")
	}
	if err == nil {
		err = filetree.Walk(q.r.Context(), top, s.add)
	}
	if err == nil && s.exact {
		err = s.addRetained(q.retainer.source.Retained)
	}
	if err == nil {
		err = s.to.Close()
	}
	if err != nil {
		panic(http.ErrAbortHandler) // so that the client does not mistake the partial stream for a complete one
	}
	return nil
}

type treeSender struct {
	to *tar.Writer
	// raw is the destination of to.
	raw   io.Writer
	exact bool
	links filetree.Links
}

// add sends one file, which is in dir under the base name of its path.
func (s *treeSender) add(_ context.Context, dir *os.Root, info fs.FileInfo, at string) error {
	h, f, err := s.links.Header(dir, info, at)
	if err != nil || s.exact && h.Typeflag == tar.TypeFifo { // a user's client sees that a file was skipped
		return err
	}
	if s.exact {
		h.ChangeTime = time.Unix(statOf(info).Ctim.Unix())
	} else {
		h.Uid, h.Gid = 0, 0
	}
	if info.IsDir() {
		h.Name += "/"
	}
	if f == nil {
		return s.to.WriteHeader(h)
	}
	return s.file(f, h)
}

// file sends an open file or directory, and closes it.
func (s *treeSender) file(f *os.File, h *tar.Header) error {
	defer func() { _ = f.Close() }() // read-only
	if s.exact {
		attrs, err := filetree.Attrs(f)
		if err != nil {
			return err
		}
		for name, value := range attrs {
			h.PAXRecords[xattr+name] = string(value)
		}
		if h.Typeflag != tar.TypeDir {
			h.PAXRecords[originRecord] = origin.Of(f)
		}
	}
	err := s.content(f, h)
	if errors.Is(err, fs.ErrNotExist) { // the caller would mistake this for a deleted file
		err = fmt.Errorf("send %s: %v", h.Name, err) //nolint:errorlint // hides ErrNotExist on purpose
	}
	return err
}

func (s *treeSender) content(f *os.File, h *tar.Header) error {
	if s.exact && h.Size > minHole {
		data, total, err := dataExtents(f, h.Size)
		if err == nil && h.Size-total >= minHole {
			return s.sendSparse(f, *h, data, total)
		}
	}
	if err := s.to.WriteHeader(h); err != nil {
		return err
	}
	_, err := io.Copy(s.to, padded(io.NewSectionReader(f, 0, h.Size), h.Size))
	return err
}

// treeReceiver extracts a tar stream.
type treeReceiver struct {
	filetree.Extractor
	// newOwner is the owner of new files, or nil to use the owners in the stream.
	newOwner *owner
	buf      []byte
	// changed is the newest ctime of the sender's files. It is zero if the sender is older than 0.4.
	changed time.Time
	// base is where root is in the volume.
	base     string
	partials *partials
	retainer *retainer
	// foreign is as in request.
	foreign bool
	// setsTimes means that a user's upload has asked for the stream's times. dirs are its directories, whose times their files change.
	setsTimes bool
	dirs      []*tar.Header
}

// receiveTree extracts a tar stream into a directory. If the stream is interrupted, the files received so far remain.
func (q *request) receiveTree() error {
	exact := q.query.Get(exactParam) == "true" && !q.foreign
	if !exact && q.name != "." {
		if err := q.makeParents(); err != nil {
			return err
		}
		if err := (&request{root: q.root, name: q.name, foreign: q.foreign}).makeOne(); err != nil {
			return err
		}
	}
	top, err := q.root.OpenRoot(q.name)
	if err != nil {
		return err
	}
	defer func() { _ = top.Close() }() // only used for lookups
	t := &treeReceiver{Extractor: filetree.Extractor{Root: top}, buf: make([]byte, 128<<10), base: q.name, partials: q.partials, retainer: q.retainer, foreign: q.foreign}
	if info, err := top.Stat("."); err != nil {
		return err
	} else if !exact {
		t.newOwner, t.setsTimes = &owner{}, q.query.Has("times")
		t.newOwner.uid, t.newOwner.gid = uploadOwner(info)
	}
	if err := t.takeAll(tar.NewReader(q.r.Body)); err != nil {
		return err
	}
	q.w.WriteHeader(http.StatusNoContent)
	return nil
}

// takeAll extracts and syncs the files of a stream, so that the sender can delete them afterwards.
func (t *treeReceiver) takeAll(from *tar.Reader) error {
	for {
		h, err := from.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return errdefs.Invalidf("the body is not a complete tar stream: %v", err)
		}
		if h.ChangeTime.After(t.changed) {
			t.changed = h.ChangeTime
		}
		if err := t.take(h, from); err != nil {
			return fmt.Errorf("%.200q: %w", h.Name, err)
		}
	}
	if err := t.Finish(); err != nil {
		return err
	}
	for _, h := range t.dirs {
		if err := t.SetTime(h.Name, t.metadata(h)); err != nil {
			return err
		}
	}
	if t.newOwner == nil && !t.changed.IsZero() {
		origin.MarkCopy(t.Root.Name(), t.changed)
	}
	return filetree.Flush(t.Root)
}

// makeOne creates a directory unless it exists.
func (q *request) makeOne() error {
	owner, err := q.attributes(newDirMode)
	if err != nil {
		return err
	}
	err = q.root.Mkdir(q.name, newDirMode)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return errors.Join(err, owner.apply(q.root, q.name))
}

func (t *treeReceiver) take(h *tar.Header, from io.Reader) error {
	h.Name = strings.TrimPrefix(path.Clean("/"+h.Name), "/")
	if h.Name == "" {
		h.Name = "."
	}
	if t.foreign {
		if err := t.restrict(h); err != nil {
			return err
		}
	}
	switch h.Typeflag {
	case tar.TypeDir:
		return t.dir(h)
	case tar.TypeSymlink:
		return errors.Join(t.removeExisting(h.Name), t.Symlink(h.Linkname, h.Name, t.metadata(h)))
	case tar.TypeLink:
		return errors.Join(t.removeExisting(h.Name), t.Root.Link(strings.TrimPrefix(path.Clean("/"+h.Linkname), "/"), h.Name))
	case tar.TypeReg:
		if info, err := t.Root.Lstat(h.Name); err == nil && info.IsDir() {
			return errdefs.Conflictf("a file cannot replace a directory; the copy is incomplete")
		}
		return t.file(h, from)
	case typeRetained:
		return t.takeRetained(h, from)
	}
	return nil
}

// restrict prepares an entry for a host directory. It gets the owner of the file that it replaces, or else of its directory.
func (t *treeReceiver) restrict(h *tar.Header) (err error) {
	if h.Typeflag == tar.TypeLink { // its target could be a setuid file or a device
		return errdefs.Invalidf("hard links cannot be uploaded to a host directory")
	}
	h.Mode &^= setID | foreignUmask
	*t.newOwner, err = (&request{root: t.Root, name: h.Name}).attributes(0)
	return err
}

func (t *treeReceiver) dir(h *tar.Header) error {
	if t.newOwner != nil { // an existing directory retains its owner and mode
		t.dirs = append(t.dirs, h)
		if _, err := t.Root.Lstat(h.Name); err == nil {
			return nil
		}
	}
	if err := t.Dir(h.Name, t.metadata(h)); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if t.newOwner == nil {
		return nil
	}
	return t.Finish() // its files inherit from it, and the stream may be interrupted
}

// removeExisting removes a file or link that is about to be replaced.
func (t *treeReceiver) removeExisting(name string) error {
	t.retainer.beforeRemoval(t.Root, name)
	err := t.Root.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// metadata returns what an entry gets. A user's upload can set only the mode and the time.
func (t *treeReceiver) metadata(h *tar.Header) filetree.Metadata {
	m := filetree.MetadataOf(h, func(record string) (string, bool) { return strings.CutPrefix(record, xattr) })
	if t.newOwner != nil {
		if !t.setsTimes {
			m.ModTime = time.Time{}
		}
		return filetree.Metadata{UID: t.newOwner.uid, GID: t.newOwner.gid, Mode: m.Mode, ModTime: m.ModTime}
	}
	return m
}

// file writes a temporary file and renames it into place, so that readers see either the old or the new file.
func (t *treeReceiver) file(h *tar.Header, from io.Reader) error {
	part := path.Join(path.Dir(h.Name), t.partials.in(path.Join(t.base, path.Dir(h.Name))))
	f, err := t.Create(part, 0) // the declared size is not admitted yet
	if err != nil {
		return err
	}
	m := t.metadata(h)
	if err = errors.Join(t.contents(f, h, from), m.Apply(f)); t.newOwner == nil {
		origin.Set(f, h.PAXRecords[originRecord]) // replaces the attribute from the sender
	}
	err = errors.Join(err, f.Close(), t.SetTime(part, m))
	if err == nil {
		t.retainer.beforeRemoval(t.Root, h.Name)
		err = t.Root.Rename(part, h.Name)
	}
	if err != nil {
		return errors.Join(err, t.Root.Remove(part))
	}
	return nil
}

// contents leaves holes where there are zeros.
func (t *treeReceiver) contents(f *os.File, h *tar.Header, from io.Reader) error {
	from = &sizedAhead{Reader: from, file: f}
	for at := int64(0); at < h.Size; {
		n, err := io.ReadFull(from, t.buf[:min(int64(len(t.buf)), h.Size-at)])
		if err != nil {
			return errdefs.Invalidf("the stream was interrupted: %v", err)
		}
		if _, err := sparse.WriteAt(f, t.buf[:n], at); err != nil {
			return err
		}
		at += int64(n)
	}
	return f.Truncate(h.Size)
}
