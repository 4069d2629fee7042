package guest

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"mime"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// getFiles handles GET and HEAD /files, which download one file.
func (s *Server) getFiles(w http.ResponseWriter, r *http.Request) {
	if err := s.download(w, r); err != nil {
		writeError(w, err)
	}
}

func (s *Server) download(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	set := s.settings.get()
	if err := authorizeFiles(r, query, opRead, set.token, time.Now()); err != nil {
		return err
	}
	a, err := s.httpUser(query.Get("username"))
	if err != nil {
		return err
	}
	path, err := resolvePath(set.anchor(query.Get("path")), a, set.workdir)
	if err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	f, info, err := openRegular(path)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // It was only read.
	content, size, err := measure(f, info.Size())
	if err != nil {
		return err
	}
	encoding, err := responseEncoding(r.Header.Get("Accept-Encoding"))
	if err != nil {
		return err
	}
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Disposition", mime.FormatMediaType("inline", map[string]string{"filename": filepath.Base(path)}))
	h.Add("Vary", "Accept-Encoding")
	whole, seekable := content.(io.ReadSeeker)
	if seekable && (encoding != encodingGzip || size == 0 || r.Header.Get("Range") != "") {
		if attemptOf(r.Context()) != nil {
			h.Set("ETag", versionOf(whole, info))
		}
		http.ServeContent(w, r, "", info.ModTime(), whole)
		return nil
	}
	h.Set("Last-Modified", info.ModTime().UTC().Format(http.TimeFormat))
	if encoding == encodingGzip {
		h.Set("Content-Encoding", encodingGzip)
	}
	if r.Method == http.MethodHead {
		return nil
	}
	if err := send(w, content, encoding); err != nil {
		panic(http.ErrAbortHandler) // the response has started, so only an abort can signal the error
	}
	return nil
}

// versionOf returns the entity tag with which a download continues. The times of a generated file say nothing about its content.
func versionOf(content io.ReadSeeker, info fs.FileInfo) string {
	if small, ok := content.(*bytes.Reader); ok {
		sum := crc32.NewIEEE()
		_, _ = io.Copy(sum, io.NewSectionReader(small, 0, small.Size())) // both are in memory
		return fmt.Sprintf(`"%x"`, sum.Sum32())
	}
	return fmt.Sprintf(`"%x-%x"`, info.ModTime().UnixNano(), info.Size())
}

// measure returns a file's content and size. Generated files, such as those in /proc and /sys, report a size of 0 or one page. If such a
// file is larger than a page, the size is -1 and the content cannot seek.
func measure(f *os.File, claimed int64) (content io.Reader, size int64, err error) {
	page := int64(os.Getpagesize())
	if claimed > page {
		return f, claimed, nil
	}
	start, err := io.ReadAll(io.LimitReader(f, page+1))
	if err != nil {
		return nil, 0, err
	}
	if size = int64(len(start)); size > page {
		return io.MultiReader(bytes.NewReader(start), f), -1, nil
	}
	return bytes.NewReader(start), size, nil
}

// openRegular opens a regular file for reading. It does not block on a FIFO.
func openRegular(path string) (*os.File, fs.FileInfo, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) //nolint:gosec // Any path of the sandbox may be read.
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, httpErrorf(http.StatusNotFound, "path '%s' does not exist", path)
	}
	if err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		kind := "not a regular file"
		if info.IsDir() {
			kind = "a directory"
		}
		err = httpErrorf(http.StatusBadRequest, "path '%s' is %s", path, kind)
	}
	if err != nil {
		_ = f.Close()
		return nil, nil, err
	}
	return f, info, nil
}

func send(w io.Writer, content io.Reader, encoding string) error {
	if encoding != encodingGzip {
		_, err := io.Copy(w, content)
		return err
	}
	z, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err != nil {
		return err
	}
	if _, err := io.Copy(z, content); err != nil {
		return err
	}
	return z.Close()
}
