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
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/origin"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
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
	s := &treeSender{to: tar.NewWriter(q.w), exact: q.query.Get(exactParam) == "true", links: make(map[uint64]string)}
	if s.exact {
		err = s.add(q.r.Context(), top, info, ".")
	}
	if err == nil {
		err = backup.Walk(q.r.Context(), top, s.add)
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
	to    *tar.Writer
	exact bool
	links map[uint64]string
}

// add sends one file, which is in dir under the base name of its path.
func (s *treeSender) add(_ context.Context, dir *os.Root, info fs.FileInfo, at string) error {
	name := filepath.Base(at)
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return errdefs.Unsupportedf("this system does not provide file metadata")
	}
	h := &tar.Header{Name: at, Mode: int64(st.Mode & 0o7777), ModTime: info.ModTime(), Format: tar.FormatPAX}
	if s.exact {
		h.Uid, h.Gid, h.ChangeTime, h.PAXRecords = int(st.Uid), int(st.Gid), time.Unix(st.Ctim.Unix()), map[string]string{}
	}
	switch info.Mode().Type() { //nolint:exhaustive // other types are skipped
	case fs.ModeDir:
		h.Typeflag, h.Name = tar.TypeDir, at+"/"
		return s.head(dir, name, h)
	case fs.ModeSymlink:
		target, err := dir.Readlink(name)
		if err != nil {
			return err
		}
		h.Typeflag, h.Linkname = tar.TypeSymlink, target
		return s.to.WriteHeader(h)
	case 0:
	default:
		if s.exact {
			return nil
		}
		h.Typeflag = tar.TypeFifo // so that the client sees that a file was skipped
		return s.to.WriteHeader(h)
	}
	if first, met := s.links[st.Ino]; s.exact && met && st.Nlink > 1 {
		h.Typeflag, h.Linkname = tar.TypeLink, first
		return s.to.WriteHeader(h)
	}
	if st.Nlink > 1 {
		s.links[st.Ino] = at
	}
	h.Typeflag = tar.TypeReg
	return s.file(dir, name, h)
}

// head sends the header of a directory, with its attributes.
func (s *treeSender) head(dir *os.Root, name string, h *tar.Header) error {
	if s.exact {
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		err = attrsTo(f, h)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return s.to.WriteHeader(h)
}

func attrsTo(f *os.File, h *tar.Header) error {
	all, err := backup.Attrs(f)
	for name, value := range all {
		h.PAXRecords[xattr+name] = string(value)
	}
	return err
}

func (s *treeSender) file(dir *os.Root, name string, h *tar.Header) error {
	// Without O_NONBLOCK, a FIFO that has replaced the file would block.
	f, err := dir.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return errors.Join(err, fs.ErrNotExist)
	}
	h.Size = info.Size()
	if s.exact {
		h.PAXRecords[originRecord] = origin.Of(f)
		if err := attrsTo(f, h); err != nil {
			return err
		}
	}
	if err := s.to.WriteHeader(h); err != nil {
		return err
	}
	n, err := io.Copy(s.to, io.LimitReader(f, h.Size))
	if err == nil && n < h.Size { // truncated concurrently
		_, err = io.CopyN(s.to, zeros{}, h.Size-n)
	}
	if errors.Is(err, fs.ErrNotExist) { // the caller would mistake this for a deleted file
		err = fmt.Errorf("send %s: %v", h.Name, err) //nolint:errorlint // hides ErrNotExist on purpose
	}
	return err
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// treeReceiver extracts a tar stream.
type treeReceiver struct {
	root *os.Root
	// newOwner is the owner of new files, or nil to use the owners in the stream.
	newOwner *owner
	// dirs get their metadata last, because new files would change their times and inherit their ACLs.
	dirs []*tar.Header
	buf  []byte
	// changed is the newest ctime of the sender's files. It is zero if the sender is older than 0.4.
	changed time.Time
	// base is where root is in the volume.
	base     string
	partials *partials
	retainer *retainer
	// foreign is as in request.
	foreign bool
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
	t := &treeReceiver{root: top, buf: make([]byte, 128<<10), base: q.name, partials: q.partials, retainer: q.retainer, foreign: q.foreign}
	if info, err := top.Stat("."); err != nil {
		return err
	} else if !exact {
		t.newOwner = &owner{}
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
	for _, d := range slices.Backward(t.dirs) {
		if err := errors.Join(t.giveDir(d), t.root.Chtimes(d.Name, d.ModTime, d.ModTime)); err != nil {
			return err
		}
	}
	if t.newOwner == nil && !t.changed.IsZero() {
		origin.MarkCopy(t.root.Name(), t.changed)
	}
	return flushTree(t.root)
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
		return errors.Join(t.removeExisting(h.Name), t.root.Symlink(h.Linkname, h.Name), t.own(h))
	case tar.TypeLink:
		return errors.Join(t.removeExisting(h.Name), t.root.Link(strings.TrimPrefix(path.Clean("/"+h.Linkname), "/"), h.Name))
	case tar.TypeReg:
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
	*t.newOwner, err = (&request{root: t.root, name: h.Name}).attributes(0)
	return err
}

func (t *treeReceiver) dir(h *tar.Header) error {
	err := fs.ErrExist
	if h.Name != "." {
		err = t.root.Mkdir(h.Name, 0o700)
	}
	if errors.Is(err, fs.ErrExist) && t.newOwner != nil {
		return nil // it stays as it is
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if t.newOwner == nil {
		t.dirs = append(t.dirs, h)
		return nil
	}
	return t.giveDir(h)
}

func (t *treeReceiver) giveDir(h *tar.Header) error {
	f, err := t.root.Open(h.Name)
	if err != nil {
		return err
	}
	return errors.Join(t.give(f, h), f.Close())
}

// removeExisting removes a file or link that is about to be replaced.
func (t *treeReceiver) removeExisting(name string) error {
	t.retainer.beforeRemoval(t.root, name)
	err := t.root.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (t *treeReceiver) own(h *tar.Header) error {
	if t.newOwner != nil {
		h.Uid, h.Gid = t.newOwner.uid, t.newOwner.gid
	}
	return t.root.Lchown(h.Name, h.Uid, h.Gid)
}

func (t *treeReceiver) give(f *os.File, h *tar.Header) error {
	if t.newOwner != nil {
		h.Uid, h.Gid = t.newOwner.uid, t.newOwner.gid
	}
	e := backup.Metadata{UID: h.Uid, GID: h.Gid, Mode: uint32(h.Mode & 0o7777)}
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, xattr); ok && t.newOwner == nil {
			if e.Attrs == nil {
				e.Attrs = make(map[string][]byte)
			}
			e.Attrs[name] = []byte(value)
		}
	}
	return e.Apply(f)
}

// file writes a temporary file and renames it into place, so that readers see either the old or the new file.
func (t *treeReceiver) file(h *tar.Header, from io.Reader) error {
	part := path.Join(path.Dir(h.Name), t.partials.in(path.Join(t.base, path.Dir(h.Name))))
	f, err := t.root.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = t.contents(f, h, from)
	if err == nil {
		err = t.give(f, h)
	}
	if t.newOwner == nil {
		origin.Set(f, h.PAXRecords[originRecord])
	}
	err = errors.Join(err, f.Close())
	if err == nil && t.newOwner == nil {
		err = t.root.Chtimes(part, h.ModTime, h.ModTime)
	}
	if err == nil {
		t.retainer.beforeRemoval(t.root, h.Name)
		err = t.root.Rename(part, h.Name)
	}
	if err != nil {
		return errors.Join(err, t.root.Remove(part))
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
