package tree

import (
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const copyBuffer = 256 << 10

// Spool stores the contents of streamed files in an unlinked temporary file, so even a crash frees the space.
type Spool struct {
	// Admit, if set, may refuse each write.
	Admit func(bytes int64) error

	file *os.File
	end  int64
	// stale is the offset up to which the file may contain rewound data. Beyond it, the file has only zeros.
	stale int64
	buf   []byte
}

// NewSpool opens a spool on the file system of the directory.
func NewSpool(dir string) (*Spool, error) {
	f, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600) //nolint:gosec // a directory of the caller's own
	if err != nil {
		if f, err = os.CreateTemp(dir, "spool-*"); err != nil {
			return nil, fmt.Errorf("open a spool: %w", err)
		}
		if err := os.Remove(f.Name()); err != nil {
			return nil, fmt.Errorf("open a spool: %w", err)
		}
	}
	return &Spool{file: f, buf: make([]byte, copyBuffer)}, nil
}

// Add stores the next size bytes of r. Blocks of zeros become holes.
func (s *Spool) Add(r io.Reader, size int64) (Content, error) {
	if size == 0 {
		return nil, nil //nolint:nilnil // an empty file has no Content
	}
	part := Extent{File: s.file, Off: s.end, Bytes: size}
	w := &sparseWriter{file: s.file, at: s.end, stale: s.stale, admit: s.Admit}
	n, err := io.CopyBuffer(w, io.LimitReader(r, size), s.buf)
	s.end += n
	if err == nil && w.written < s.end {
		err = s.file.Truncate(max(s.end, s.stale)) // the data has a trailing hole
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("spool %d bytes: %w", size, err)
	case n != size:
		return nil, fmt.Errorf("spool %d bytes: %w after %d", size, io.ErrUnexpectedEOF, n)
	}
	return part, nil
}

// sparseWriter writes to a range of a file and skips blocks of zeros.
type sparseWriter struct {
	admit func(bytes int64) error
	file  *os.File
	at    int64
	// Below stale, zeros must be written explicitly. written is the end of the last write without a trailing hole.
	stale, written int64
}

// Write implements io.Writer.
func (s *sparseWriter) Write(p []byte) (n int, err error) {
	if s.admit != nil {
		if err := s.admit(int64(len(p))); err != nil {
			return 0, err
		}
	}
	if s.at < s.stale || p[len(p)-1] != 0 {
		defer func() { s.written = s.at }()
	}
	if s.at < s.stale {
		n, err = s.file.WriteAt(p, s.at)
	} else {
		n, err = sparse.WriteAt(s.file, p, s.at)
	}
	s.at += int64(n)
	return n, err
}

// Mark returns the current end of the spool, for Rewind.
func (s *Spool) Mark() int64 { return s.end }

// Rewind discards everything added since mark.
func (s *Spool) Rewind(mark int64) {
	s.stale = max(s.stale, s.end)
	s.end = mark
}

// Close frees the spool. Its contents can no longer be read.
func (s *Spool) Close() error { return s.file.Close() }

// Extent is a Content that is a contiguous range of an open file.
type Extent struct {
	File *os.File
	// Off is the range's offset, and Bytes is its length.
	Off, Bytes int64
}

// Size is the number of bytes.
func (e Extent) Size() int64 { return e.Bytes }

// Open returns a reader of the extent. Closing it leaves the file open.
func (e Extent) Open() (io.ReadCloser, error) {
	return io.NopCloser(io.NewSectionReader(e.File, e.Off, e.Bytes)), nil
}

// plainWriter hides a writer's other methods, so that io.CopyBuffer uses the buffer.
type plainWriter struct{ io.Writer }
