package sftpd

import (
	"errors"
	"io"
	"math"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// The flags of an open request.
const (
	openRead = 1 << iota
	openWrite
	openAppend
	openCreate
	openTruncate
	openExclusive
)

var (
	errHandle   = errors.New("invalid handle")
	errSameFile = errors.New("the source is also the destination")
)

// handle is an open file or directory.
type handle struct {
	file    *os.File
	fd      int // of file
	appends bool
	// listing means that it came from opendir. unlisted has the entries that package os omits.
	listing  bool
	unlisted []string
}

func (s *server) open(a *arguments) error {
	want, flags := a.numbers[0], unix.O_RDONLY
	switch want & (openRead | openWrite) {
	case openWrite:
		flags = unix.O_WRONLY
	case openRead | openWrite:
		flags = unix.O_RDWR
	}
	for bit, flag := range map[int64]int{openAppend: unix.O_APPEND, openCreate: unix.O_CREAT, openTruncate: unix.O_TRUNC, openExclusive: unix.O_EXCL} {
		if want&bit != 0 {
			flags |= flag
		}
	}
	return s.openHandle(&handle{appends: want&openAppend != 0}, a.texts[0], flags, a.attributes.modeOr(0o666))
}

func (s *server) openHandle(h *handle, path string, flags int, mode uint32) (err error) {
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		h.fd, err = unix.Open(path, flags|unix.O_CLOEXEC|unix.O_NOCTTY, mode)
	}
	if err != nil {
		return err
	}
	h.file = os.NewFile(uintptr(h.fd), path)
	s.lastHandle++
	name := strconv.FormatUint(s.lastHandle, 10)
	s.handles[name] = h
	s.respond(typeHandle).addText(name)
	return nil
}

func (s *server) close(a *arguments) error {
	h := s.handles[a.texts[0]]
	if h == nil {
		return unix.EBADF
	}
	delete(s.handles, a.texts[0])
	return h.file.Close()
}

func (s *server) closeAll() {
	for _, h := range s.handles {
		_ = h.file.Close() // the client has left
	}
}

// onFile adapts the handler of a request whose first argument is an open file.
func (s *server) onFile(serve func(*handle, *arguments) error) func(*arguments) error {
	return func(a *arguments) error {
		h := s.handles[a.texts[0]]
		if h == nil || h.listing {
			return errHandle
		}
		return serve(h, a)
	}
}

func (s *server) read(h *handle, a *arguments) error {
	offset, size := a.numbers[0], int(min(a.numbers[1], maxData))
	if offset < 0 {
		return unix.EINVAL
	}
	out := s.respond(typeData)
	*out = slices.Grow(*out, lengthSize+size)
	start := len(*out) + lengthSize
	n, err := h.file.ReadAt((*out)[start:start+size], offset)
	out.addLength(n)
	if *out = (*out)[:start+n]; n > 0 {
		return nil
	}
	return err
}

func write(h *handle, a *arguments) error {
	if len(a.data) == 0 { // package os would not notice a read-only file
		_, err := unix.Write(h.fd, nil)
		return err
	}
	_, err := h.writerAt(a.numbers[0]).Write(a.data)
	return err
}

// writerAt ignores the offset if the file was opened for appending.
func (h *handle) writerAt(offset int64) io.Writer {
	if h.appends {
		return h.file
	}
	return io.NewOffsetWriter(h.file, offset)
}

func (s *server) fsync(a *arguments) error {
	h := s.handles[a.texts[0]]
	if h == nil {
		return unix.EBADF
	}
	return h.file.Sync()
}

// copyData copies a range between two open files. A length of 0 means the rest of the source.
func (s *server) copyData(from *handle, a *arguments) error {
	to := s.handles[a.texts[1]]
	if to == nil {
		return errHandle
	}
	source, sourceErr := from.file.Stat()
	target, err := to.file.Stat()
	switch {
	case sourceErr != nil || err != nil:
		return errors.Join(sourceErr, err)
	case os.SameFile(source, target): // the copy might never end
		return errSameFile
	case slices.Min(a.numbers) < 0:
		return unix.EINVAL
	}
	r, length, w := io.NewSectionReader(from.file, a.numbers[0], math.MaxInt64), a.numbers[1], to.writerAt(a.numbers[2])
	if length == 0 {
		_, err = io.Copy(w, r)
	} else {
		_, err = io.CopyN(w, r, length)
	}
	return err
}
