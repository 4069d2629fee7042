package fileserver

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// When a guest is streamed, its pages file is a pipe. On a save, pages are written only after all other files are complete, because the
// receiver needs those first. On a restore, pages are read as they arrive, directly into the guest's memory.

// SpillFile names the spill file among a server's files. It is never served. It stores data that arrives through the pipe before the sentry
// requests it.
const SpillFile = ".kept"

// pipeGate delays writes to a pipe until all other files are complete.
type pipeGate struct {
	whole chan struct{} // closed when all other files are complete

	mu   sync.Mutex
	open int // number of incomplete files
}

// finished records that the sentry has completed a file other than the pipe.
func (o *pipeGate) finished() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.open--; o.open == 0 {
		close(o.whole)
	}
}

// wait blocks until the other files are complete. It fails if the sentry disconnects.
func (o *pipeGate) wait(gone <-chan struct{}) error {
	select {
	case <-o.whole:
		return nil
	case <-gone:
		return unix.ECONNRESET
	}
}

// pipeReader is a file that is read from a pipe.
type pipeReader struct {
	pipe, spill *os.File
	next        int64 // bytes read so far
}

// readAt fills part, unless the file ends first. Earlier data that has not been requested yet goes to the spill file. No range may be
// requested twice. A failure, as on a full disk, closes the pipe, because its writer would otherwise wait forever.
func (p *pipeReader) readAt(part []byte, at int64) (_ int, err error) {
	defer func() {
		if err != nil && !errors.Is(err, errShort) {
			_ = p.pipe.Close() // read-only
		}
	}()
	if err := p.spillUntil(at); err != nil {
		return 0, err
	}
	early := min(p.next-at, int64(len(part)))
	if n, err := io.ReadFull(io.NewSectionReader(p.spill, at, early), part[:early]); err != nil {
		return n, err
	}
	done := int(early)
	for done < len(part) {
		n, err := unix.Read(int(p.pipe.Fd()), part[done:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return done, err
		case n == 0:
			return done, errShort
		}
		done += n
		p.next += int64(n)
	}
	return done, nil
}

// spillUntil moves the data before offset at to the spill file.
func (p *pipeReader) spillUntil(at int64) error {
	if p.next >= at {
		return nil
	}
	n, err := io.Copy(io.NewOffsetWriter(p.spill, p.next), io.LimitReader(p.pipe, at-p.next))
	p.next += n
	if err == nil && p.next < at {
		err = errShort
	}
	return err
}

// RunMarker follows the last page in a pipe once the guest may run. If the pipe ends without it, the writer has died.
const RunMarker = "!"

// released waits for the end of the pipe, and reports whether the guest may run.
func (p *pipeReader) released() bool {
	rest, err := io.ReadAll(io.LimitReader(p.pipe, int64(len(RunMarker))+1))
	return err == nil && string(rest) == RunMarker
}

// isPipe reports whether f is a pipe. f may be nil.
func isPipe(f *os.File) bool {
	if f == nil {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

// PipeBytes is the buffer size of a pipe for pages.
const PipeBytes = 1 << 20

// NewPipe creates a blocking pipe for pages.
func NewPipe() (r, w *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("create pipe: %w", err)
	}
	_, _ = unix.FcntlInt(uintptr(fds[0]), unix.F_SETPIPE_SZ, PipeBytes) // a smaller buffer is only slower
	return os.NewFile(uintptr(fds[0]), "pages"), os.NewFile(uintptr(fds[1]), "pages"), nil
}
