package guest

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"path/filepath"
	"strconv"
	"strings"
)

// maxCopyEntries limits the number of entries in an archive.
const maxCopyEntries = 1 << 20

// copyRequest is the parsed query of POST /copy.
type copyRequest struct {
	source copySource
	// dest is absolute. dir means that it is a directory even if it does not exist yet.
	dest string
	dir  bool
	// likeTar accepts an archive without a selected entry, and sets the times of existing directories too.
	likeTar bool
	// uid and gid own the copied files and any directories created for them.
	uid, gid int
	// keepOwners replaces them with those of each entry.
	keepOwners bool
	// mode replaces the archive's permissions, unless it is -1.
	mode int64
}

// copySource selects the entries of an archive to copy.
type copySource struct {
	base string // clean, relative, "" for the whole archive
	// contents selects everything below base, but not base itself.
	contents bool
}

// parseCopySource parses the source of a COPY step. The creator of the archive has already expanded patterns, so everything below the
// literal prefix is selected.
func parseCopySource(src string) (copySource, error) {
	if len(src) >= maxPath || strings.ContainsRune(src, 0) {
		return copySource{}, httpErrorf(http.StatusBadRequest, "source %.80q is too long or contains a zero byte", src)
	}
	var base []string
	for segment := range strings.SplitSeq(src, "/") {
		switch {
		case segment == "..":
			return copySource{}, httpErrorf(http.StatusBadRequest, "source %.80q is outside the build context", src)
		case strings.ContainsAny(segment, `*?[{`):
			return copySource{base: strings.Join(base, "/"), contents: true}, nil
		case segment != "" && segment != ".":
			base = append(base, segment)
		}
	}
	return copySource{base: strings.Join(base, "/"), contents: len(base) == 0}, nil
}

// relative returns an entry's path relative to the base, or "" for the base itself. ok reports whether the entry is selected.
func (s copySource) relative(name string) (rel string, ok bool) {
	if s.base == "" {
		return name, name != ""
	}
	if name == s.base {
		return "", !s.contents
	}
	return strings.CutPrefix(name, s.base+"/")
}

// entryName returns the clean path of an entry. It rejects names that could escape the archive.
func entryName(name string) (string, error) {
	if strings.ContainsRune(name, 0) || len(name) >= maxPath {
		return "", fmt.Errorf("entry %.80q is too long or contains a zero byte", name)
	}
	for segment := range strings.SplitSeq(name, "/") {
		if segment == ".." {
			return "", fmt.Errorf("entry %.80q is outside the archive", name)
		}
	}
	return strings.TrimPrefix(path.Clean("/"+name), "/"), nil
}

// postCopy extracts files into the sandbox for a build's COPY step. The body is a tar archive, optionally gzipped. The proxy blocks this
// route, so only the node can call it.
func (s *Server) postCopy(w http.ResponseWriter, r *http.Request) {
	req, err := s.copyRequest(r.URL.Query())
	if err == nil {
		err = req.extract(r.Body)
	}
	if err != nil {
		rejectUpload(w, r, err)
		return
	}
	_, _ = io.CopyN(io.Discard, r.Body, maxDiscard) // padding after the archive
	w.WriteHeader(http.StatusNoContent)
}

func (s *Server) copyRequest(q url.Values) (*copyRequest, error) {
	a, err := s.httpUser(q.Get("user"))
	if err != nil {
		return nil, err
	}
	c := &copyRequest{mode: -1, keepOwners: q.Has("keep_owners") && q.Get("owner") == ""}
	if c.source, err = parseCopySource(q.Get("src")); err != nil {
		return nil, err
	}
	dest := q.Get("dest")
	if dest == "" {
		return nil, httpErrorf(http.StatusBadRequest, "no destination was given")
	}
	c.dir = strings.HasSuffix(dest, "/") || dest == "." || strings.HasSuffix(dest, "/.")
	if !filepath.IsAbs(dest) && !strings.HasPrefix(dest, "~") {
		dest = filepath.Join(q.Get("workdir"), dest)
	}
	if c.dest, err = resolvePath(dest, a, ""); err != nil {
		return nil, httpErrorf(http.StatusBadRequest, "destination: %v", err)
	}
	if text := q.Get("mode"); text != "" {
		if c.mode, err = strconv.ParseInt(text, 8, 16); err != nil || c.mode < 0 || c.mode > 0o7777 {
			return nil, httpErrorf(http.StatusBadRequest, "mode %.20q must be an octal number from 0 to 7777", text)
		}
	}
	c.uid, c.gid, err = s.users.owner(q.Get("owner"), a)
	return c, err
}

// owner parses user[:group], each a name or a number. The group defaults to the user's primary group, or to the same number for an unknown
// UID. An empty text means the account a.
func (u *users) owner(text string, a *account) (uid, gid int, err error) {
	if text == "" {
		return int(a.uid), int(a.gid), nil
	}
	table, err := u.load()
	if err != nil {
		return 0, 0, err
	}
	name, group, named := strings.Cut(text, ":")
	uid, gid = int(a.uid), int(a.gid)
	if name != "" {
		if found, lookupErr := u.lookup(name); lookupErr == nil {
			uid, gid = int(found.uid), int(found.gid)
		} else if n, parseErr := strconv.ParseUint(name, 10, 31); parseErr == nil {
			uid, gid = int(n), int(n)
		} else {
			return 0, 0, httpErrorf(http.StatusBadRequest, "owner %.80q: no such user", text)
		}
	}
	if !named || group == "" {
		return uid, gid, nil
	}
	for id, known := range table.groups {
		if known == group {
			return uid, int(id), nil
		}
	}
	n, err := strconv.ParseUint(group, 10, 31)
	if err != nil {
		return 0, 0, httpErrorf(http.StatusBadRequest, "owner %.80q: no such group", text)
	}
	return uid, int(n), nil
}

// openArchive returns a tar reader, and decompresses the body if it is gzipped.
func openArchive(body io.Reader) (*tar.Reader, error) {
	buffered := bufio.NewReaderSize(body, copyBuffer)
	magic, _ := buffered.Peek(2)
	if !bytes.Equal(magic, []byte{0x1f, 0x8b}) {
		return tar.NewReader(buffered), nil
	}
	z, err := gzip.NewReader(buffered)
	if err != nil {
		return nil, httpErrorf(http.StatusBadRequest, "the archive is not gzip: %v", err)
	}
	return tar.NewReader(z), nil
}

// extract copies the selected entries.
func (c *copyRequest) extract(body io.Reader) (err error) {
	archive, err := openArchive(body)
	if err != nil {
		return err
	}
	buf, _ := buffers.Get().(*[copyBuffer]byte)
	defer buffers.Put(buf)
	x := &extractor{copyRequest: c, archive: archive, buf: buf[:], implied: map[string]bool{}}
	defer func() { err = errors.Join(err, x.close()) }()
	for range maxCopyEntries {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			if x.root == nil && !c.likeTar {
				return httpErrorf(http.StatusBadRequest, "the archive has no '%s'", c.source.base)
			}
			return nil
		}
		if err != nil {
			return httpErrorf(http.StatusBadRequest, "the archive is damaged: %v", err)
		}
		if err := x.entry(h); err != nil {
			return err
		}
	}
	return httpErrorf(http.StatusBadRequest, "the archive has more than %d entries", maxCopyEntries)
}
