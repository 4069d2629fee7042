package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// brokenGrace is how long an upload is still read after the guest's connection breaks. A client that is sending triggers the error
	// itself, and this limits the wait for an idle one.
	brokenGrace = 50 * time.Millisecond
	// lingerTime is how long the rest of an upload is drained after the response is complete. Otherwise the client's connection could be
	// reset before it has read the response.
	lingerTime = 500 * time.Millisecond
)

// exchange is one request on the net/http data path. It is also the transport and the buffer pool of its reverse proxy.
type exchange struct {
	forwarder *forwarder
	dest      destination
	client    *http.Request
	control   *http.ResponseController
	cancel    context.CancelCauseFunc
	outcome   *outcome
	upload    *upload // nil without a body
	command   []byte  // the whole body of a command, otherwise nil

	transport *http.Transport // set by guests.join
	fail      *failure        // set by retry, onResponse and failed, on the request's goroutine
	stream    bool            // the response has no known length; set by onResponse on the same goroutine

	mu       sync.Mutex
	finished bool  // the response writer must no longer be used
	upgraded bool  // its read deadline must no longer be set
	waiting  bool  // waiting for the guest's response headers
	stopped  bool  // the proxy has stopped the upload
	broken   error // how the guest's connection broke while waiting
}

// RoundTrip sends r to its guest and waits for the response headers. It retries if the guest has moved.
func (ex *exchange) RoundTrip(r *http.Request) (*http.Response, error) {
	if isCommand(&ex.dest, r.Method, r.Header) {
		buffer := ex.forwarder.newBodyBuffer(&ex.dest)
		defer buffer.release()
		if err := ex.bufferCommand(r, buffer); err != nil {
			return nil, err
		}
	}
	for {
		res, wrote, err := ex.send(r)
		if err == nil {
			wrote, err = true, ex.forwarder.readAhead(r.Context(), ex.dest, res, ex.resendable(r, true))
		}
		if err == nil {
			return res, nil
		}
		if !ex.retry(r, wrote, err) {
			return nil, err
		}
	}
}

// resendable reports whether r can safely be sent again.
func (ex *exchange) resendable(r *http.Request, wrote bool) bool {
	return resendable(r.Method, wrote, ex.command == nil && ex.upload != nil && ex.upload.begun())
}

// retry reports whether to resend r after err, and prepares the exchange for that.
func (ex *exchange) retry(r *http.Request, wrote bool, err error) bool {
	dest, again, fail := ex.forwarder.retry(r.Context(), ex.dest, ex.failedAttempt(r.Context(), err), ex.resendable(r, wrote))
	var to conns
	if again {
		to, fail = ex.forwarder.guests.move(dest, ex)
	}
	ex.fail = fail
	if !again || fail != nil {
		return false
	}
	ex.dest, ex.transport = dest, to.transport
	return true
}

// failedAttempt describes why the exchange got no response.
func (ex *exchange) failedAttempt(ctx context.Context, err error) failedAttempt {
	broken, stopped := ex.brokenBy()
	left := !stopped && (ctx.Err() != nil || ex.upload != nil && ex.upload.failed.Load())
	return failedAttempt{err: err, cut: context.Cause(ctx), broken: broken, clientLeft: left}
}

// send sends r to its guest and waits for the response headers. wrote reports whether the guest may have received any of it.
func (ex *exchange) send(r *http.Request) (res *http.Response, wrote bool, err error) {
	if ex.command != nil {
		c := &command{forwarder: ex.forwarder, owner: ex, dest: ex.dest, cutBy: func() error { return context.Cause(r.Context()) }, transport: ex.transport}
		res, err = c.send(r, ex.command)
		return res, !isUnsent(err), err
	}
	var conn *guestConn
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if c, ok := info.Conn.(*guestConn); ok {
			conn = c
			ex.wait()
			c.wrote.Store(false)
			c.user.Store(ex)
		}
	}}
	to := ex.dest.target                                               // the transport calls the hook on its own goroutine
	trace.Got1xxResponse = func(_ int, h textproto.MIMEHeader) error { // runs before the reverse proxy's hook, which forwards h
		to.filterHeader(http.Header(h))
		return nil
	}
	res, err = ex.transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if conn != nil {
		conn.user.CompareAndSwap(ex, nil)
		wrote = conn.wrote.Load()
	}
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.waiting = false
	return res, wrote, err
}

// wait starts waiting for a response on a connection. It is called again if a closed pooled connection is replaced.
func (ex *exchange) wait() {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.waiting = true
	if ex.broken != nil && ex.stopped {
		ex.stopped = false
		_ = ex.control.SetReadDeadline(time.Time{}) // fails only on a closed connection
	}
	ex.broken = nil
}

// guestBroke is called when the guest's connection breaks. http.Transport reports that only after it has finished reading the upload, so an
// idle client would delay the error.
func (ex *exchange) guestBroke(err error) {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	if ex.waiting && ex.broken == nil {
		ex.broken = err
		ex.stopUploadLocked(brokenGrace)
	}
}

// brokenBy returns the error that broke the guest's connection before a response, and whether the upload was then stopped.
func (ex *exchange) brokenBy() (error, bool) {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	return ex.broken, ex.stopped
}

// cut aborts the exchange from another goroutine.
func (ex *exchange) cut(why error) {
	ex.cancel(why)
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.stopUploadLocked(brokenGrace)
}

// finish completes the exchange. Afterwards only net/http reads the upload. It drains the upload for at most lingerTime, so that the
// connection can be reused or closed without losing the response.
func (ex *exchange) finish() {
	ex.cancel(nil)
	ex.mu.Lock()
	defer ex.mu.Unlock()
	if ex.client.ProtoMajor == 1 && !ex.upgraded && ex.uploading() {
		ex.upload.close(func() { _ = ex.control.SetReadDeadline(time.Unix(1, 0)) })
		ex.stopUploadLocked(lingerTime)
	}
	ex.finished = true
}

// Get returns a buffer for the response body. A stream gets a small one, because it may be idle for hours.
func (ex *exchange) Get() []byte {
	if ex.stream {
		return streamBuffers.Get()
	}
	return buffers.Get()
}

// Put returns a buffer from Get to its pool.
func (ex *exchange) Put(b []byte) {
	if ex.stream {
		streamBuffers.Put(b)
		return
	}
	buffers.Put(b)
}

func (ex *exchange) setUpgraded() {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.upgraded = true
}

// uploading reports whether part of the request body is still unread.
func (ex *exchange) uploading() bool { return ex.upload != nil && !ex.upload.complete.Load() }

// stopUploadLocked sets the upload's read deadline to d from now.
func (ex *exchange) stopUploadLocked(d time.Duration) {
	if ex.finished || ex.upgraded || !ex.uploading() {
		return
	}
	ex.stopped = true
	_ = ex.control.SetReadDeadline(time.Now().Add(d)) // as in wait
}

// upload is a request's body. It is read by one goroutine at a time, which may outlive the request.
type upload struct {
	body     io.Reader
	metrics  *metrics
	complete atomic.Bool // read to EOF
	failed   atomic.Bool // a read failed

	mu      sync.Mutex
	reading chan struct{} // closed when the latest Read returns; nil before the first
	closed  bool
}

// errUploadClosed is returned by Read after the request has finished.
var errUploadClosed = errors.New("the request has finished")

// Read reads from the client.
func (u *upload) Read(p []byte) (int, error) {
	over := make(chan struct{})
	u.mu.Lock()
	if u.closed {
		u.mu.Unlock()
		return 0, errUploadClosed
	}
	u.reading = over
	u.mu.Unlock()
	n, err := u.body.Read(p)
	switch {
	case errors.Is(err, io.EOF):
		u.complete.Store(true)
	case err != nil:
		u.failed.Store(true)
	}
	close(over)
	u.metrics.received(n)
	return n, err
}

// close waits until no Read is in progress and blocks further ones. wake must interrupt a blocked Read.
func (u *upload) close(wake func()) {
	u.mu.Lock()
	u.closed = true
	reading := u.reading
	u.mu.Unlock()
	if reading == nil {
		return
	}
	select {
	case <-reading:
		return
	default:
		wake()
	}
	<-reading
}

// Close does nothing, because net/http's server owns the body.
func (u *upload) Close() error { return nil }

// begun reports whether any of the body has been read.
func (u *upload) begun() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.reading != nil
}

// getBody lets the transport retry on a new connection if a pooled one was closed. The body is not buffered, so that works only before the
// first Read.
func (u *upload) getBody() (io.ReadCloser, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.reading != nil {
		return nil, errors.New("the upload has started and cannot be retried")
	}
	return u, nil
}

// download is the body of a guest's response.
type download struct {
	io.ReadCloser
	metrics *metrics
	// untilEOF means that the body is delimited only by the close of the connection.
	untilEOF bool
	ended    func() bool
	// complete is called at the end of the body, when the trailer has been read.
	complete func()
}

// Read reads from the guest. It returns an error if the body was truncated because the sandbox stopped.
func (d *download) Read(p []byte) (int, error) {
	n, err := d.ReadCloser.Read(p)
	d.metrics.sent(n)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	d.complete()
	if d.untilEOF && d.ended() {
		err = errSandboxEnded
	}
	return n, err
}

// duplex is an upgraded connection to a guest.
type duplex struct {
	io.ReadWriteCloser
	metrics *metrics
}

// Read reads from the guest.
func (d *duplex) Read(p []byte) (int, error) {
	n, err := d.ReadWriteCloser.Read(p)
	d.metrics.sent(n)
	return n, err
}

// Write writes to the guest.
func (d *duplex) Write(p []byte) (int, error) {
	n, err := d.ReadWriteCloser.Write(p)
	d.metrics.received(n)
	return n, err
}

// CloseWrite half-closes the connection to the guest.
func (d *duplex) CloseWrite() error {
	if half, ok := d.ReadWriteCloser.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return d.Close()
}
