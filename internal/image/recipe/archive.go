package recipe

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// archiveForm is the version of the archive format. It is part of the hash, because an interrupted upload can resume only with identical
// bytes.
const archiveForm = "cloister context 1"

// archiveTime returns the fixed modification time of all archive entries, because checkout times differ between hosts. It is after 1980,
// the earliest time that zip supports.
func archiveTime() time.Time { return time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) }

// CopyTime returns a function that replaces archiveTime with a time of the next ten years that depends on an upload's hash. Python and
// other tools take a file with the same size and time for unchanged.
func CopyTime(filesHash string) func(time.Time) time.Time {
	const step, steps = 2 * time.Second, 5 * 365 * 24 * 60 * 60 // zip stores even seconds
	offset := time.Duration(crc32.ChecksumIEEE([]byte(filesHash))%steps) * step
	return func(t time.Time) time.Time {
		if t.Equal(archiveTime()) {
			return t.Add(offset)
		}
		return t
	}
}

// Hash returns 64 hex digits that identify the selection's paths, permissions, sizes and contents. It ignores times and owners.
func (s *Selection) Hash() (string, error) {
	h := sha256.New()
	write(h, archiveForm)
	for _, e := range s.entries {
		write(h, e.name, strconv.FormatUint(uint64(e.mode()), 8), strconv.FormatInt(e.size(), 10), e.link)
		if err := s.content(h, e); err != nil {
			return "", err
		}
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// write hashes length-prefixed fields, so that different lists never collide.
func write(h hash.Hash, fields ...string) {
	for _, f := range fields {
		_, _ = fmt.Fprintf(h, "%d:%s", len(f), f) // a hash never fails
	}
}

// mode is the entry's type and permissions.
func (e entry) mode() fs.FileMode {
	m := fs.FileMode(0o644)
	if e.info != nil {
		m = e.info.Mode() & (fs.ModeDir | fs.ModeSymlink | fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky)
	}
	switch {
	case m&fs.ModeSymlink != 0:
		return fs.ModeSymlink | 0o777
	case e.change != nil:
		return e.change.Apply(m)
	}
	return m
}

// content writes an entry's data. It fails if the file's size changed after it was selected.
func (s *Selection) content(w io.Writer, e entry) error {
	if e.info == nil {
		_, err := w.Write(e.content)
		return err
	}
	if !e.info.Mode().IsRegular() {
		return nil
	}
	f, err := s.context.root.Open(e.at)
	if err != nil {
		return err
	}
	n, err := io.Copy(w, io.LimitReader(f, e.size()))
	more, _ := f.Read(make([]byte, 1))
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("read %s: %w", e.at, err)
	}
	if n != e.size() || more > 0 {
		return errdefs.Conflictf("%s changed while it was read: %d bytes were expected; try again", e.at, e.size())
	}
	return nil
}

// Archive writes the files as a gzipped tar archive. The output is deterministic.
func (s *Selection) Archive(w io.Writer) error {
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for _, e := range s.entries {
		if err := t.WriteHeader(e.header()); err != nil {
			return fmt.Errorf("archive %s: %w", e.name, err)
		}
		if err := s.content(t, e); err != nil {
			return err
		}
	}
	return errors.Join(t.Close(), z.Close())
}

// header returns the tar header. It has no owner, because the COPY step sets that.
func (e entry) header() *tar.Header {
	h := &tar.Header{Name: e.name, Mode: permission(e.mode()), Size: e.size(), ModTime: archiveTime(), Format: tar.FormatPAX}
	switch {
	case e.mode()&fs.ModeSymlink != 0:
		h.Typeflag, h.Linkname = tar.TypeSymlink, e.link
	case e.mode().IsDir():
		h.Typeflag, h.Name = tar.TypeDir, e.name+"/"
	default:
		h.Typeflag = tar.TypeReg
	}
	return h
}

// permission converts a mode to Unix permission bits.
func permission(m fs.FileMode) int64 {
	out := int64(m.Perm())
	for bit, value := range map[fs.FileMode]int64{fs.ModeSetuid: 0o4000, fs.ModeSetgid: 0o2000, fs.ModeSticky: 0o1000} {
		if m&bit != 0 {
			out |= value
		}
	}
	return out
}
