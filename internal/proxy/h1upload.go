package proxy

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

const (
	// spliceFrom is the minimum body length for which splice(2) is used.
	spliceFrom = 32 << 10
	// splicePiece is the most that is spliced between updates of the counters. The last spliceTail bytes of an upload are copied, so that
	// it is marked as complete before the guest can respond.
	splicePiece = 1 << 20
	spliceTail  = 16 << 10
	// chunkMargin reserves buffer space for the framing of a chunked upload.
	chunkMargin = 1 << 10
)

// requestBody is the state of a request body that is being forwarded.
type requestBody struct {
	metrics  *metrics
	left     int64 // bytes remaining, for a body with a length
	chunked  bool
	chunks   h1.Chunks
	complete atomic.Bool // fully read from the client

	over   chan struct{} // closed when the upload goroutine exits; nil until it starts
	broken bool          // the guest did not read the whole body; valid after over is closed
}

func (in *requestBody) open(h *h1.Head) {
	in.left, in.chunked = max(h.Length, 0), h.Chunked
	if !in.chunked && in.left == 0 {
		in.complete.Store(true)
	}
}

// take appends the body data in buf to out, in the guest's framing, and returns the number of bytes consumed.
func (in *requestBody) take(out, buf []byte) ([]byte, int, error) {
	out, used, err := in.decode(out, buf, h1.AppendChunk)
	if in.chunked && in.complete.Load() {
		out = h1.AppendEnd(out, in.chunks.Trailer())
	}
	return out, used, err
}

// decode is take without the end of a chunked body. appendChunk appends the data of each chunk. Preconditions: the body is not complete.
func (in *requestBody) decode(out, buf []byte, appendChunk func(out, data []byte) []byte) ([]byte, int, error) {
	if !in.chunked {
		n := int(min(in.left, int64(len(buf))))
		in.metrics.received(n)
		if in.left -= int64(n); in.left == 0 {
			in.complete.Store(true)
		}
		return append(out, buf[:n]...), n, nil
	}
	used := 0
	for {
		data, n, err := in.chunks.Next(buf[used:])
		used += n
		if err != nil {
			return out, used, &uploadError{err}
		}
		if len(data) == 0 {
			break
		}
		in.metrics.received(len(data))
		out = appendChunk(out, data)
	}
	in.complete.Store(in.chunks.Done())
	return out, used, nil
}

// skip discards the rest of the body if it is fully buffered, and reports whether the connection is at the next request.
func (in *requestBody) skip(c *clientConn) bool {
	if in.complete.Load() {
		return true
	}
	if in.over != nil || in.chunked || in.left > int64(c.end-c.next) {
		return false
	}
	c.next += int(in.left)
	return true
}

func (in *requestBody) pumping() bool { return in.over != nil }

// startUpload forwards the rest of the body in a goroutine, because the guest may respond before it has read all of it.
func (t *transit) startUpload() {
	c := t.client
	c.stopWatch()
	c.setDeadline(time.Time{}) // a stream may be idle indefinitely
	t.body.over = make(chan struct{})
	b := t.backend
	go func() {
		defer close(t.body.over)
		if err := t.upload(b); err != nil {
			t.body.broken = true
			return
		}
		c.startWatch(t)
	}()
}

// stopUpload stops the upload goroutine and waits for it.
func (t *transit) stopUpload() {
	if t.body.over == nil {
		return
	}
	select {
	case <-t.body.over:
		return
	default:
	}
	if !t.body.complete.Load() {
		_ = t.client.conn.SetReadDeadline(time.Unix(1, 0))
	}
	t.drop() // unblocks a Write to a guest that is not reading
	<-t.body.over
}

// upload forwards the rest of the body.
func (t *transit) upload(b *backend) error {
	c := t.client
	if !t.body.chunked && c.tcp != nil && b.tcp != nil {
		for t.body.left > spliceFrom {
			n, err := splice(b.tcp, c.tcp, min(t.body.left-spliceTail, splicePiece))
			t.conns.activity.touch()
			t.body.left -= n
			t.proxy.metrics.received(int(n))
			if err != nil {
				return t.spliceFailed(err)
			}
		}
	}
	buf, out := buffers.Get(), []byte(nil)
	defer buffers.Put(buf)
	if t.body.chunked {
		out = buffers.Get()
		defer func() { buffers.Put(out[:bufferSize]) }()
	}
	for !t.body.complete.Load() {
		n, err := c.conn.Read(t.readWindow(buf))
		t.conns.activity.touch()
		if n == 0 && err != nil {
			return t.readFailed(err)
		}
		if err := t.passOn(b, &out, buf[:n]); err != nil {
			return err
		}
	}
	return nil
}

// readWindow returns the part of buf to read into. It does not extend past a body of known length.
func (t *transit) readWindow(buf []byte) []byte {
	if t.body.chunked {
		return buf[:bufferSize-chunkMargin]
	}
	return buf[:min(int64(len(buf)), t.body.left)]
}

// passOn sends body data to the guest. Bytes after the body return to the client's buffer.
func (t *transit) passOn(b *backend, out *[]byte, data []byte) error {
	if !t.body.chunked {
		if t.body.left -= int64(len(data)); t.body.left == 0 {
			t.body.complete.Store(true)
		}
		t.proxy.metrics.received(len(data))
		_, err := b.Write(data)
		return err
	}
	framed, used, err := t.body.take((*out)[:0], data)
	if cap(framed) == cap(*out) {
		*out = framed
	}
	if err != nil {
		t.cut(err)
		return err
	}
	if rest := data[used:]; len(rest) > 0 {
		t.client.unread(rest)
	}
	_, err = b.Write(framed)
	return err
}

// readFailed handles a read error during an upload. The client has disconnected, unless stopUpload caused the error.
func (t *transit) readFailed(err error) error {
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.cut(errClientLeft)
	}
	return err
}

// spliceFailed handles a splice error, which does not show which side failed. The guest may close after it has responded, so a read from
// the client decides.
func (t *transit) spliceFailed(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, os.ErrDeadlineExceeded) {
		return t.readFailed(err)
	}
	var one [1]byte
	if n, readErr := t.client.conn.Read(one[:]); n == 0 && readErr != nil {
		return t.readFailed(readErr)
	}
	return err
}

// uploadError is a framing error in an upload.
type uploadError struct{ err error }

func (e *uploadError) Error() string { return e.err.Error() }
func (e *uploadError) Unwrap() error { return e.err }

// unread puts bytes of the next request into the buffer.
func (c *clientConn) unread(b []byte) {
	c.buf = append(append(c.buf[:c.end:c.end], b...), make([]byte, clientBuffer)...)
	c.end += len(b)
}

// splicers pools the readers that splice uses.
//
//nolint:gochecknoglobals // an allocation pool
var splicers = sync.Pool{New: func() any { return new(io.LimitedReader) }}

// splice moves n bytes between two connections inside the kernel. It returns io.ErrUnexpectedEOF if the sender closes early.
func splice(to, from *net.TCPConn, n int64) (int64, error) {
	r, _ := splicers.Get().(*io.LimitedReader)
	r.R, r.N = from, n
	moved, err := to.ReadFrom(r)
	r.R = nil
	splicers.Put(r)
	if err == nil && moved < n {
		err = io.ErrUnexpectedEOF
	}
	return moved, err
}
