package guest

import (
	"errors"
	"io"
	"io/fs"
	"mime"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// copyBuffer is the read size of an upload.
	copyBuffer = 256 << 10
	// maxParts limits the number of files in one request.
	maxParts = 10_000
	// maxMetadata limits the total size of a file's metadata: prefixed keys and values.
	maxMetadata = 4096
	// maxMetadataKey is Linux's limit on an attribute name, less the prefix.
	maxMetadataKey = 255 - len(metadataPrefix)

	metadataHeader = "X-Metadata-"
)

// written describes an uploaded file.
type written struct {
	Path     string            `json:"path"`
	Name     string            `json:"name"`
	Type     string            `json:"type"`
	Metadata map[string]string `json:"metadata,omitempty"`
	// Exact confirms the mode and the time that the request has given.
	Exact bool `json:"exact,omitempty"`
}

// upload is one request to write files.
type upload struct {
	account  *account
	path     string // from the query, "" for none
	settings *settings
	locks    *fileLocks
	metadata map[string]string
	buf      []byte
	done     []written
	// modified and mode are set on the file, unless modified is zero.
	modified time.Time
	mode     fs.FileMode
}

// postFiles handles POST /files. Files that were written before an error are not deleted.
func (s *Server) postFiles(w http.ResponseWriter, r *http.Request) {
	u, err := s.newUpload(r)
	switch a := attemptOf(r.Context()); {
	case err != nil:
	case a != nil:
		err = s.receiveOnce(w, r, a.id, u)
	default:
		err = u.receive(r)
	}
	if statusOf(err) == http.StatusInsufficientStorage {
		s.procs.commands.uploadFailed()
	}
	if err != nil {
		rejectUpload(w, r, err)
		return
	}
	writeJSON(w, http.StatusOK, u.done)
}

func (s *Server) newUpload(r *http.Request) (*upload, error) {
	query := r.URL.Query()
	set := s.settings.get()
	if err := authorizeFiles(r, query, opWrite, set.token, time.Now()); err != nil {
		return nil, err
	}
	a, err := s.httpUser(query.Get("username"))
	if err != nil {
		return nil, err
	}
	u := &upload{account: a, path: query.Get("path"), settings: set, locks: &s.uploads}
	if query.Has("modified") {
		mode, modeErr := strconv.ParseUint(query.Get("mode"), 10, 9)
		if u.modified, err = time.Parse(time.RFC3339, query.Get("modified")); err != nil || modeErr != nil {
			return nil, httpErrorf(http.StatusBadRequest, "modified must be a time in RFC 3339, and mode a decimal number up to 511")
		}
		u.mode = fs.FileMode(mode)
	}
	u.metadata, err = metadataOf(r.Header)
	return u, err
}

// metadataOf collects the X-Metadata-* headers. Header names are case-insensitive, so keys are lowercased.
func metadataOf(h http.Header) (map[string]string, error) {
	var found map[string]string
	size := 0
	for name, values := range h {
		key, ok := strings.CutPrefix(name, metadataHeader)
		if !ok {
			continue
		}
		key = strings.ToLower(key)
		switch {
		case key == "" || len(key) > maxMetadataKey:
			return nil, httpErrorf(http.StatusBadRequest, "metadata key %q has %d bytes: 1 to %d are allowed", key, len(key), maxMetadataKey)
		case !printable(key) || !printable(values[0]):
			return nil, httpErrorf(http.StatusBadRequest, "metadata %q: keys and values must be printable US-ASCII", key)
		}
		if size += len(metadataPrefix) + len(key) + len(values[0]); size > maxMetadata {
			return nil, httpErrorf(http.StatusBadRequest, "metadata is larger than %d bytes", maxMetadata)
		}
		if found == nil {
			found = map[string]string{}
		}
		found[key] = values[0]
	}
	return found, nil
}

func printable(s string) bool {
	return !strings.ContainsFunc(s, func(c rune) bool { return c < ' ' || c > '~' })
}

// buffers are shared between uploads, and freed when the agent is idle.
var buffers = sync.Pool{New: func() any { return new([copyBuffer]byte) }} //nolint:gochecknoglobals // One pool for all uploads.

func (u *upload) receive(r *http.Request) error {
	body, err := requestBody(r)
	if err != nil {
		return err
	}
	mediaType, params, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	if err != nil {
		return httpErrorf(http.StatusBadRequest, "Content-Type %q: %v", r.Header.Get("Content-Type"), err)
	}
	buf, _ := buffers.Get().(*[copyBuffer]byte)
	defer buffers.Put(buf)
	u.buf = buf[:]
	switch mediaType {
	case "application/octet-stream":
		if u.path == "" {
			return httpErrorf(http.StatusBadRequest, "the path parameter is missing: octet-stream uploads need it")
		}
		size := r.ContentLength
		if r.Header.Get("Content-Encoding") != "" {
			size = -1
		}
		return u.file(u.path, size, func(w io.Writer) error { return copyThrough(w, body, u.buf) })
	case "multipart/form-data":
		form, err := newFormReader(body, params["boundary"], u.buf)
		if err != nil {
			return httpErrorf(http.StatusBadRequest, "Content-Type: %v", err)
		}
		return u.parts(form)
	}
	return httpErrorf(http.StatusBadRequest, "Content-Type %q is not supported: send application/octet-stream or multipart/form-data", mediaType)
}

// parts writes each part named file.
func (u *upload) parts(form *formReader) error {
	for n := 0; ; n++ {
		header, err := form.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return httpErrorf(http.StatusBadRequest, "error parsing multipart form: %v", err)
		}
		name, path := disposition(header.Get("Content-Disposition"))
		if name != "file" {
			continue
		}
		if n >= maxParts {
			return httpErrorf(http.StatusBadRequest, "more than %d parts in one request", maxParts)
		}
		if u.path != "" && len(u.done) > 0 {
			return httpErrorf(http.StatusBadRequest, "more than one file for the path '%s'", u.path)
		}
		if u.path != "" {
			path = u.path
		} else if slices.ContainsFunc([]string{"%22", "%0D", "%0A", "%09"}, func(escape string) bool { return strings.Contains(path, escape) }) {
			// Clients escape a quote, a line break and a tab so, but not the percent sign.
			return httpErrorf(http.StatusBadRequest,
				"the name '%s' is ambiguous in a list of files, where %%22, %%0D, %%0A and %%09 can also stand for a quote, a line break or a tab: write this file alone", path)
		}
		if path == "" {
			return httpErrorf(http.StatusBadRequest, "a file has no path: give it as the path parameter or as the part's filename")
		}
		if err := u.file(path, -1, form.copyTo); err != nil {
			return err
		}
	}
	if len(u.done) == 0 {
		return httpErrorf(http.StatusBadRequest, "the form has no part named file")
	}
	return nil
}

// disposition returns the name of a form part and its full filename, including directories.
func disposition(header string) (name, filename string) {
	kind, params, err := mime.ParseMediaType(header)
	if err != nil || kind != "form-data" {
		return "", ""
	}
	return params["name"], params["filename"]
}

// file writes one file with the output of content. size is -1 if unknown.
func (u *upload) file(name string, size int64, content func(io.Writer) error) error {
	path, err := resolvePath(u.settings.anchor(name), u.account, u.settings.workdir)
	if err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	if strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.") {
		return httpErrorf(http.StatusBadRequest, "path '%s' is a directory or names a directory: add a file name", name)
	}
	err = u.write(path, size, content)
	if broken := (*brokenBodyError)(nil); errors.As(err, &broken) {
		return httpErrorf(http.StatusBadRequest, "%v", broken)
	}
	exact := !u.modified.IsZero()
	if err == nil && exact {
		err = errors.Join(os.Chmod(path, u.mode), os.Chtimes(path, time.Time{}, u.modified)) //nolint:gosec // Any path may be written.
	}
	if err == nil {
		u.done = append(u.done, written{Path: path, Name: filepath.Base(path), Type: "file", Metadata: u.metadata, Exact: exact})
	}
	return err
}

// write fills a new file directly. An existing one changes only after content has succeeded.
func (u *upload) write(path string, size int64, content func(io.Writer) error) error {
	lock, release := u.locks.get(path)
	defer release()
	f, err := lock.create(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		if err := makeDirs(filepath.Dir(path), u.account); err != nil {
			return err
		}
		f, err = lock.create(path)
	}
	if err == nil {
		return u.fill(newFile{f, lock}, size, content)
	}
	switch info, statErr := os.Stat(path); { //nolint:gosec // As above.
	case statErr == nil && info.IsDir():
		return httpErrorf(http.StatusBadRequest, "path '%s' is a directory", path)
	case statErr == nil && !info.Mode().IsRegular():
		return httpErrorf(http.StatusBadRequest, "path '%s' is not a regular file", path)
	case !errors.Is(err, fs.ErrExist):
		return err
	}
	s := &spool{target: path, expected: size}
	defer s.remove()
	if err := content(s); err != nil {
		return err
	}
	return u.overwrite(lock, s)
}

// fill writes and closes a new file. It removes the file if that fails.
func (u *upload) fill(f newFile, size int64, content func(io.Writer) error) error {
	err := u.own(f.file)
	if err == nil && size > copyBuffer { // a single write fails just as early
		err = checkSpace(f.file, size)
	}
	if err == nil {
		err = content(f)
	}
	if closeErr := f.file.Close(); err == nil {
		err = closeErr
	}
	f.lock.Lock()
	defer f.lock.Unlock()
	if f.lock.creator != f.file {
		return err
	}
	if err == nil && len(u.metadata) > 0 {
		err = replaceMetadata(f.file.Name(), u.metadata)
	}
	if err != nil {
		_ = os.Remove(f.file.Name()) //nolint:gosec // It was just created.
	}
	return err
}

func (u *upload) own(f *os.File) error {
	if os.Getuid() != 0 {
		return nil
	}
	return f.Chown(int(u.account.uid), int(u.account.gid))
}

// copyThrough fills the whole buffer before each write, because system calls are expensive in a sandbox.
func copyThrough(w io.Writer, src io.Reader, buf []byte) error {
	for {
		n, readErr := fillBuffer(src, buf)
		if _, err := w.Write(buf[:n]); err != nil {
			return err
		}
		if errors.Is(readErr, io.EOF) {
			return nil
		}
		if readErr != nil {
			return &brokenBodyError{readErr}
		}
	}
}

// fillBuffer is like io.ReadFull, but returns the source's own error, so that EOF can be told from a truncated source.
func fillBuffer(src io.Reader, buf []byte) (n int, err error) {
	for n < len(buf) && err == nil {
		var m int
		m, err = src.Read(buf[n:])
		n += m
	}
	return n, err
}

// checkSpace rejects an upload early if it cannot fit.
func checkSpace(f *os.File, size int64) error {
	if size <= 0 {
		return nil
	}
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var st unix.Statfs_t
	if controlErr := conn.Control(func(fd uintptr) { err = unix.Fstatfs(int(fd), &st) }); controlErr != nil || err != nil {
		return nil //nolint:nilerr // The write will report any problem.
	}
	if st.Blocks == 0 {
		return nil // a virtual file system such as /proc
	}
	if available := st.Bavail * uint64(st.Bsize); uint64(size) > available { //nolint:gosec // Both are positive.
		return httpErrorf(http.StatusInsufficientStorage, "not enough disk space available: %d bytes are needed, %d are free", size, available)
	}
	return nil
}
