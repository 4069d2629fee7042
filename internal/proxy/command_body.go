package proxy

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

const (
	// uploadBudget limits the memory of all buffered bodies, beyond the first resume.MaxRequest bytes of each.
	uploadBudget = 256 << 20
	// commandBodyWait limits each read of a body that is being buffered. A client may wait for the guest to see what it has sent.
	commandBodyWait = 5 * time.Second
)

// bodyBuffer accounts for the buffered body of one command. A body that does not fit is forwarded like any other.
type bodyBuffer struct {
	pool        *semaphore.Weighted
	limit, held int64
}

func (f *forwarder) newBodyBuffer(dest *destination) *bodyBuffer {
	return &bodyBuffer{pool: f.uploads, limit: resume.MaxBody(dest.path)}
}

// fits reports whether the body may have a size, and reserves that.
func (b *bodyBuffer) fits(size int64) bool {
	more := max(0, size-resume.MaxRequest-b.held)
	if size > b.limit || more > 0 && !b.pool.TryAcquire(more) {
		return false
	}
	b.held += more
	return true
}

func (b *bodyBuffer) release() {
	if b.held > 0 {
		b.pool.Release(b.held)
	}
}

// bufferCommand reads the body of a command into ex.command.
func (ex *exchange) bufferCommand(r *http.Request, buffer *bodyBuffer) error {
	if !buffer.fits(r.ContentLength) {
		return nil
	}
	body := []byte{}
	for ex.uploading() {
		if !buffer.fits(int64(len(body))) {
			forwardAfter(r, bytes.NewReader(body), ex.upload)
			return nil
		}
		body = slices.Grow(body, bytes.MinRead)
		read := startRead(ex.upload, body[len(body):cap(body)])
		select {
		case <-read.done:
		case <-time.After(commandBodyWait):
			forwardAfter(r, bytes.NewReader(body), read, ex.upload)
			return nil
		}
		if body = body[:len(body)+len(read.data)]; read.err != nil && !errors.Is(read.err, io.EOF) {
			return read.err
		}
	}
	ex.command = body
	return nil
}

// forwardAfter gives a request a body of which parts have already been read from the client.
func forwardAfter(r *http.Request, parts ...io.Reader) {
	body := &joinedBody{parts: io.MultiReader(parts...)}
	r.Body, r.GetBody = body, func() (io.ReadCloser, error) {
		if body.begun.Load() {
			return nil, errors.New("the upload has started and cannot be retried")
		}
		return body, nil
	}
}

type joinedBody struct {
	parts io.Reader
	begun atomic.Bool
}

func (b *joinedBody) Read(p []byte) (int, error) {
	b.begun.Store(true)
	return b.parts.Read(p)
}

func (*joinedBody) Close() error { return nil }

// pendingRead is one Read that runs in the background. It is also a reader of the result.
type pendingRead struct {
	done chan struct{}
	data []byte
	err  error
}

func startRead(r io.Reader, p []byte) *pendingRead {
	read := &pendingRead{done: make(chan struct{})}
	go func() {
		defer close(read.done)
		n, err := r.Read(p)
		read.data, read.err = p[:n], err
	}()
	return read
}

func (r *pendingRead) Read(p []byte) (int, error) {
	if <-r.done; len(r.data) == 0 {
		return 0, cmp.Or(r.err, io.EOF)
	}
	n := copy(p, r.data)
	r.data = r.data[n:]
	return n, nil
}
