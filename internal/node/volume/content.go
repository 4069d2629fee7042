package volume

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// Entry is a file of a volume as the E2B contract describes it.
type Entry struct {
	Name string `json:"name"`
	// Type is file, directory, symlink or unknown.
	Type string `json:"type"`
	// Path starts with a slash, which is the root of the volume.
	Path string `json:"path"`
	Size int64  `json:"size"`
	// Mode has the bits of chmod.
	Mode  uint32    `json:"mode"`
	UID   uint32    `json:"uid"`
	GID   uint32    `json:"gid"`
	ATime time.Time `json:"atime"`
	MTime time.Time `json:"mtime"`
	CTime time.Time `json:"ctime"`
	// Target is where a symlink leads.
	Target string `json:"target,omitempty"`
}

const (
	// maxEntries and maxLevels limit the size and depth of one listing.
	maxEntries = 100_000
	maxLevels  = 64
	// New files get the owner of their directory. Like the volume itself, they are writable by every user in a sandbox.
	newFileMode, newDirMode = 0o666, 0o777
	// maxErrorBytes limits the text of an error, in bytes.
	maxErrorBytes = 1 << 10
)

// Content serves volume files under /volumes/ID/: the operations dir, file and path of E2B's content API, and tree. may authorizes the
// caller. Error responses are plain text.
func (k *Manager) Content(may func(context.Context) bool) http.Handler {
	mux := http.NewServeMux()
	serve := func(pattern string, do func(*request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			err := errdefs.Deniedf("only servers may access volume files")
			if may(r.Context()) {
				err = k.open(w, r, do)
			}
			if err != nil {
				http.Error(w, fmt.Sprintf("%.*s", maxErrorBytes, plain(err, r.URL.Query().Get("path"))), statusOf(r.Method, err))
			}
		})
	}
	serve("GET /volumes/{id}/dir", (*request).list)
	serve("POST /volumes/{id}/dir", (*request).makeDir)
	serve("GET /volumes/{id}/file", (*request).read)
	serve("PUT /volumes/{id}/file", (*request).write)
	serve("GET /volumes/{id}/tree", (*request).sendTree)
	serve("PUT /volumes/{id}/tree", (*request).receiveTree)
	serve("GET /volumes/{id}/path", (*request).stat)
	serve("PATCH /volumes/{id}/path", (*request).change)
	serve("DELETE /volumes/{id}/path", (*request).remove)
	return mux
}

// plain formats an error for users, with the requested path instead of the host's and without the name of the system call.
func plain(err error, requested string) string {
	var what error
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		what = e.Err
	} else if e, ok := errors.AsType[*os.LinkError](err); ok {
		what = e.Err
	} else {
		return err.Error()
	}
	return path.Join("/", requested) + ": " + what.Error()
}

// statusOf maps an error to an HTTP status. A full disk is 507, to distinguish it from a busy node. A path under a file is 404, or 400 for
// a write.
func statusOf(method string, err error) int {
	if errors.Is(err, syscall.ENOTDIR) && method != http.MethodPut && method != http.MethodPost {
		return http.StatusNotFound
	}
	for _, s := range []struct {
		kind   error
		status int
	}{
		{syscall.ENOSPC, http.StatusInsufficientStorage},
		{syscall.EDQUOT, http.StatusInsufficientStorage},
		{errdefs.ErrNotFound, http.StatusNotFound},
		{fs.ErrNotExist, http.StatusNotFound},
		{errdefs.ErrConflict, http.StatusConflict},
		{fs.ErrExist, http.StatusConflict},
		{syscall.ENOTEMPTY, http.StatusConflict},
		{errdefs.ErrInvalid, http.StatusBadRequest},
		{syscall.ENOTDIR, http.StatusBadRequest},
		{syscall.EISDIR, http.StatusBadRequest},
		{syscall.ENAMETOOLONG, http.StatusBadRequest},
		{syscall.ELOOP, http.StatusBadRequest},
		{errdefs.ErrDenied, http.StatusForbidden},
	} {
		if errors.Is(err, s.kind) {
			return s.status
		}
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok { // a path that escapes the volume has no error value of its own
		return http.StatusBadRequest
	}
	return http.StatusInternalServerError
}

// request is one file request. root confines it to the volume, even if a sandbox changes symlinks concurrently.
type request struct {
	w     http.ResponseWriter
	r     *http.Request
	query url.Values
	root  *os.Root
	// name is relative to the root; "." is the root itself.
	name     string
	partials *partials
	retainer *retainer
	// foreign means that users of the host own the files. The request then sets no owner, and no setuid or setgid bit.
	foreign bool
}

func (k *Manager) open(w http.ResponseWriter, r *http.Request, do func(*request) error) error {
	id := types.VolumeID(r.PathValue("id"))
	source, err := k.Source(r.Context(), id, "", false)
	if err != nil {
		return err
	}
	if source.ReadOnly && r.Method != http.MethodGet {
		return errdefs.Conflictf("its host directory is offered read-only")
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		body := &gatedBody{ReadCloser: r.Body, gates: &k.gates, id: id}
		body.enter()
		defer body.leave()
		r = r.Clone(r.Context())
		r.Body = body
	}
	q := &request{w: w, r: r, query: r.URL.Query(), partials: k.newPartials(id), retainer: &retainer{cfg: &k.cfg, source: source}, foreign: source.Foreign}
	defer q.partials.close()
	text := q.query.Get("path")
	if strings.ContainsRune(text, 0) {
		return errdefs.Invalidf("path %.80q contains a zero byte", text)
	}
	if q.name = strings.TrimPrefix(path.Clean("/"+text), "/"); q.name == "" {
		q.name = "."
	}
	return source.inRoot(func(root *os.Root) error {
		if q.root = root; q.foreign {
			k.dropPartials(r.Context(), id, root.Name())
		}
		return k.admitted(id, q, do)
	})
}

func (q *request) respond(status int, v any) error {
	q.w.Header().Set("Content-Type", "application/json")
	q.w.WriteHeader(status)
	return ignore(json.NewEncoder(q.w).Encode(v))
}

// ignore drops an error that occurs after the response has started. The client sees the closed connection.
func ignore(error) error { return nil }

func (q *request) entry(name string) (Entry, error) {
	info, err := q.root.Lstat(name)
	if err != nil {
		return Entry{}, err
	}
	out := Entry{Name: info.Name(), Type: "unknown", Path: path.Join("/", name), Size: info.Size(), Mode: uint32(info.Mode().Perm()), MTime: info.ModTime().UTC()}
	if name == "." {
		out.Name = ""
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		out.Mode, out.UID, out.GID = st.Mode&0o7777, st.Uid, st.Gid
		out.ATime, out.CTime = time.Unix(st.Atim.Unix()).UTC(), time.Unix(st.Ctim.Unix()).UTC()
	}
	switch mode := info.Mode(); {
	case mode.IsRegular():
		out.Type = "file"
	case mode.IsDir():
		out.Type = "directory"
	case mode&fs.ModeSymlink != 0:
		out.Type = "symlink"
		out.Target, err = q.root.Readlink(name)
	}
	return out, err
}

func (q *request) stat() error {
	e, err := q.entry(q.name)
	if err != nil {
		return err
	}
	return q.respond(http.StatusOK, e)
}

// list responds with a directory's entries down to the requested depth, each directory before its contents.
func (q *request) list() error {
	levels, err := q.number("depth", 1, maxLevels, 1)
	if err != nil {
		return err
	}
	out := []Entry{}
	err = fs.WalkDir(q.root.FS(), q.name, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return unlessGone(err, name != q.name)
		}
		if name == q.name {
			if !d.IsDir() {
				return errdefs.Invalidf("path %q is not a directory", path.Join("/", name))
			}
			return nil
		}
		e, err := q.entry(name)
		if err != nil {
			return unlessGone(err, true)
		}
		if out = append(out, e); len(out) > maxEntries {
			return errdefs.Invalidf("the listing exceeds %d files: list fewer levels, or a subdirectory", maxEntries)
		}
		if d.IsDir() && int64(q.below(name)) >= levels {
			return fs.SkipDir
		}
		return nil
	})
	if err != nil {
		return err
	}
	return q.respond(http.StatusOK, out)
}

// unlessGone ignores a file that was deleted during the listing.
func unlessGone(err error, listed bool) error {
	if listed && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// below returns the depth of a name under the requested directory.
func (q *request) below(name string) int {
	if q.name != "." {
		name = strings.TrimPrefix(name, q.name+"/")
	}
	return 1 + strings.Count(name, "/")
}

func (q *request) makeDir() error {
	force := q.query.Get("force") == "true"
	if force {
		if err := q.makeParents(); err != nil {
			return err
		}
	}
	owner, err := q.attributes(newDirMode)
	if err != nil {
		return err
	}
	err = q.root.Mkdir(q.name, newDirMode)
	if info, statErr := q.root.Stat(q.name); force && errors.Is(err, fs.ErrExist) && statErr == nil && info.IsDir() {
		return q.stat()
	}
	if err == nil {
		err = owner.apply(q.root, q.name)
	}
	if err != nil {
		return err
	}
	e, err := q.entry(q.name)
	if err != nil {
		return err
	}
	return q.respond(http.StatusCreated, e)
}

// makeParents creates the missing parent directories of a name, with the volume's default mode.
func (q *request) makeParents() error {
	for i := range len(q.name) {
		if q.name[i] != '/' {
			continue
		}
		above := &request{root: q.root, name: q.name[:i], foreign: q.foreign}
		owner, err := above.attributes(newDirMode)
		if err != nil {
			return err
		}
		err = q.root.Mkdir(above.name, newDirMode)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		if err = errors.Join(err, owner.apply(q.root, above.name)); err != nil {
			return err
		}
	}
	return nil
}

func (q *request) read() error {
	if info, err := q.root.Stat(q.name); err == nil && info.Mode()&fs.ModeDevice != 0 { // opening one can have effects
		return errdefs.Invalidf("path %q is not a file", path.Join("/", q.name))
	}
	// Without O_NONBLOCK, opening a FIFO without a writer would block.
	f, err := q.root.OpenFile(q.name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errdefs.Invalidf("path %q is not a file", path.Join("/", q.name))
	}
	q.w.Header().Set("Content-Type", "application/octet-stream")
	http.ServeContent(q.w, q.r, "", info.ModTime(), f)
	return nil
}

// write creates or replaces a file atomically. An interrupted upload leaves nothing behind.
func (q *request) write() (err error) {
	if q.name == "." {
		return errdefs.Invalidf("path %q is a directory: expected a file", q.query.Get("path"))
	}
	if err := q.makeParents(); err != nil {
		return err
	}
	owner, err := q.attributes(newFileMode)
	if err != nil {
		return err
	}
	if info, err := q.root.Lstat(q.name); err == nil {
		switch {
		case info.IsDir():
			return errdefs.Invalidf("path %q is a directory: expected a file", path.Join("/", q.name))
		case q.query.Get("force") == "false": // the default is to replace the file
			return errdefs.Conflictf("path %q already exists", path.Join("/", q.name))
		}
	}
	part := path.Join(path.Dir(q.name), q.partials.in(path.Dir(q.name)))
	f, err := q.root.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, ignoreGone(q.root.Remove(part)))
		}
	}()
	if err = sparse.Copy(f, &sizedAhead{Reader: q.r.Body, file: f}); err == nil {
		err = cmp.Or(owner.apply(q.root, part), q.setTime(part), f.Sync())
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	q.retainer.beforeRemoval(q.root, q.name)
	if err := cmp.Or(q.root.Rename(part, q.name), flushDir(q.root, path.Dir(q.name))); err != nil {
		return err
	}
	e, err := q.entry(q.name)
	if err != nil {
		return fmt.Errorf("stat the written file: %w", err)
	}
	return ignore(q.respond(http.StatusCreated, e))
}

func (q *request) remove() error {
	if q.name == "." {
		return errdefs.Invalidf("path %q is the root of the volume: remove its contents, or the volume itself", q.query.Get("path"))
	}
	if _, err := q.root.Lstat(q.name); err != nil {
		return err
	}
	q.retainer.beforeRemoval(q.root, q.name)
	if err := q.root.RemoveAll(q.name); err != nil {
		return err
	}
	q.w.WriteHeader(http.StatusNoContent)
	return nil
}
