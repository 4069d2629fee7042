package filter

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

type buffer [64 << 10]byte

//nolint:gochecknoglobals // a pool has no observable state
var buffers = sync.Pool{New: func() any { return new(buffer) }}

// bufferPool lends the buffers to httputil.ReverseProxy.
type bufferPool struct{}

func (bufferPool) Get() []byte {
	buf, _ := buffers.Get().(*buffer)
	return buf[:]
}

func (bufferPool) Put(b []byte) { buffers.Put((*buffer)(b)) }

// relay copies both directions until both have ended. It passes on a half-close, and reports false after an error.
func (s *session) relay(upstream stream) bool {
	forward := func(to, from stream, count *atomic.Int64) bool {
		err := pump(to, from, count)
		if err != nil {
			s.abort("") // ends the other direction too
		}
		return err == nil
	}
	sent := make(chan bool, 1)
	go func() { sent <- forward(upstream, s.guest, &s.sent) }()
	received := forward(s.guest, upstream, &s.received)
	return <-sent && received
}

// pump copies one direction. An idle connection has no buffer. It does not use splice(2), which would tie up a pipe per direction: the
// kernel limits the memory of a user's pipes, and the sandboxes share that user.
func pump(to, from stream, count *atomic.Int64) error {
	tcp, plain := from.(*net.TCPConn)
	if !plain {
		n, err := io.Copy(to, from)
		if count.Add(n); err != nil {
			return err
		}
		return to.CloseWrite()
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	for {
		var (
			buf     *buffer
			n       int
			readErr error
		)
		err := raw.Read(func(fd uintptr) bool {
			buf, _ = buffers.Get().(*buffer)
			if n, readErr = unix.Read(int(fd), buf[:]); errors.Is(readErr, unix.EAGAIN) {
				buffers.Put(buf)
				return false
			}
			return true
		})
		if err != nil {
			return err
		}
		if n > 0 {
			count.Add(int64(n))
			_, err = to.Write(buf[:n])
		}
		buffers.Put(buf)
		switch {
		case err != nil || readErr != nil:
			return errors.Join(err, readErr)
		case n == 0:
			return to.CloseWrite()
		}
	}
}
