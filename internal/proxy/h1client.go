package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

const (
	clientBuffer = 4 << 10 // grows with the head
	// idleRenewal is how stale the idle deadline may become. Resetting it for every request is expensive.
	idleRenewal = 30 * time.Second
	// http2Preface starts a connection that uses HTTP/2 with prior knowledge.
	http2Preface = "PRI * HTTP/2.0\r\n"
)

// Normal reasons for the fast path to stop serving a connection.
var (
	errHandOver   = errors.New("this connection belongs to net/http")
	errDone       = errors.New("the connection is closing")
	errClientLeft = errors.New("the client disconnected")
)

// clientConn is a client connection on the fast path. One goroutine reads and serves its requests in order. At most one other goroutine
// reads from it: the upload, or the disconnect watch while a response is pending.
type clientConn struct {
	server *fastServer
	conn   net.Conn     // the TLS connection, if TLS is used
	tcp    *net.TCPConn // nil unless bytes can be written to it directly
	secure bool
	remote string // host and port
	// address is the IP address in remote.
	address netip.Addr
	// sandbox is the one that the TLS server name selects, if any.
	sandbox types.SandboxID

	buf      []byte // [next, end) has been read but not consumed
	next     int
	end      int
	head     h1.Head // of the current request; its slices are parts of buf
	deadline time.Time
	limited  bool   // deadline is the timeout for the current head
	out      []byte // the write buffer
	cache    stringCache
	fields   []h1.Field // an empty slice that responses reuse for their fields

	state atomic.Int32 // clientIdle to clientClosing
	used  atomic.Bool  // a request has been read
	watch watch
}

const (
	clientBusy int32 = iota
	clientIdle
	clientClosing
)

// serve serves requests until the connection is done or must be handed to net/http. It does not close the connection.
func (c *clientConn) serve(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.watch.cancel = cancel
	for first := true; ; first = false {
		n, err := c.readHead(first)
		if bad, ok := errors.AsType[*h1.Error](err); ok {
			c.reject(ctx, bad)
			return errDone
		}
		if err != nil {
			return err
		}
		if c.server.isForeign(c.head.Host) {
			return errHandOver
		}
		c.next += n
		if first {
			c.used.Store(true)
		}
		if !c.serveRequest(ctx) {
			return errDone
		}
	}
}

// readHead reads the next request's head and returns its length.
func (c *clientConn) readHead(first bool) (int, error) {
	c.compact()
	c.limited = false
	skip := !first // the empty line that old clients send after a body
	for fresh := c.end > 0; ; {
		if skip && bytes.HasPrefix(c.buf[:c.end], []byte("\r\n")) {
			c.next, skip = len("\r\n"), false
			c.compact()
		}
		if fresh {
			if first && bytes.HasPrefix(c.buf[:c.end], []byte(http2Preface)) {
				return 0, errHandOver
			}
			n, err := c.head.ParseRequest(c.buf[:c.end])
			if !errors.Is(err, h1.ErrIncomplete) {
				return n, tooLong(n, err)
			}
		}
		if c.end >= maxHeaderBytes {
			return 0, tooLong(c.end, nil)
		}
		before := c.end
		if err := c.fill(); err != nil {
			return 0, err
		}
		fresh = bytes.IndexByte(c.buf[before:c.end], '\n') >= 0
	}
}

func tooLong(n int, err error) error {
	if err == nil && n >= maxHeaderBytes {
		return &h1.Error{Status: http.StatusRequestHeaderFieldsTooLarge, Text: "request headers of more than 64 KiB"}
	}
	return err
}

// compact moves the unconsumed bytes to the front of the buffer.
func (c *clientConn) compact() {
	c.end = copy(c.buf, c.buf[c.next:c.end])
	c.next = 0
	if c.end == 0 && len(c.buf) > 4*clientBuffer {
		c.buf = make([]byte, clientBuffer) // shrink after a long head: the connection may stay open for hours
	}
}

// fill reads more of a head. The idle timeout applies to the first bytes, and readHeaderTimeout to the rest.
func (c *clientConn) fill() error {
	if c.end == 0 {
		if err := c.idle(); err != nil {
			return err
		}
	} else if !c.limited {
		c.limited = true
		c.setDeadline(time.Now().Add(readHeaderTimeout))
	}
	if c.end+1 >= len(c.buf) {
		c.buf = append(c.buf, make([]byte, len(c.buf))...)
	}
	n, err := c.conn.Read(c.buf[c.end : len(c.buf)-1]) // the last byte is reserved for the watch
	c.end += n
	if n > 0 {
		if c.state.Load() == clientIdle && !c.state.CompareAndSwap(clientIdle, clientBusy) {
			return errDone
		}
		return nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return err
}

// idle marks the connection as idle between two requests.
func (c *clientConn) idle() error {
	if now := time.Now(); c.deadline.Before(now.Add(idleTimeout - idleRenewal)) {
		c.setDeadline(now.Add(idleTimeout))
	}
	c.state.Store(clientIdle)
	if c.dispensable() {
		return errDone
	}
	return nil
}

// dispensable reports whether a shutdown may close the connection while it is idle.
func (c *clientConn) dispensable() bool {
	return c.server.draining.Load() && (c.used.Load() || c.server.overdue.Load())
}

func (c *clientConn) setDeadline(at time.Time) {
	c.deadline = at
	_ = c.conn.SetReadDeadline(at) // fails only on a closed connection
}

// reject responds to a malformed request and shuts the connection down.
func (c *clientConn) reject(ctx context.Context, bad *h1.Error) {
	o := c.server.proxy.metrics.begin()
	fail := &failure{status: bad.Status, cause: causeBadRequest, message: bad.Text, err: bad}
	o.status, o.failure = fail.status, fail.cause
	c.server.proxy.log(ctx, fail, "", c.remote)
	o.end()
	c.head = h1.Head{Minor: 1}
	c.writeFailure(fail, false)
	c.linger()
}

// serveRequest serves the request whose head has been read, and reports whether the connection can be reused.
func (c *clientConn) serveRequest(ctx context.Context) bool {
	p := c.server.proxy
	t := newTransit(c, p)
	c.out = streamBuffers.Get()[:0]
	defer c.putOut()
	if p.trace != nil {
		spanned, end := p.trace(ctx, string(c.head.Method), c.head.Get)
		ctx = spanned
		defer func() { end(t.outcome.status) }()
	}
	c.startWatch(t)
	fail := t.route(ctx)
	if fail == nil {
		fail = t.forward(ctx)
	}
	t.finish()
	if fail == nil {
		t.outcome.end()
		if !t.keep && !t.aborted {
			c.linger()
		}
		return t.keep
	}
	t.outcome.status, t.outcome.failure = fail.status, fail.cause
	p.log(ctx, fail, string(c.head.Method), c.remote)
	t.outcome.end()
	if fail.status == statusClientGone {
		return false
	}
	keep := t.body.skip(c) && t.mayKeep() && !c.outlivesSandbox(fail)
	c.writeFailure(fail, keep)
	if !keep {
		c.linger()
	}
	return keep
}

// putOut returns the write buffer to its pool, unless a long head has grown it.
func (c *clientConn) putOut() {
	if cap(c.out) == streamBufferSize {
		streamBuffers.Put(c.out[:streamBufferSize])
	}
	c.out = nil
}

// linger half-closes and drains the connection, so that a client that is still sending can read the response.
func (c *clientConn) linger() {
	c.state.Store(clientBusy)
	_ = c.conn.SetReadDeadline(time.Now().Add(lingerTime))
	halfClose(c.conn)
	_, _ = io.Copy(onlyWriter{io.Discard}, onlyReader{c.conn}) // until the client closes or the deadline passes
}

// onlyReader hides every method but Read.
type onlyReader struct{ io.Reader }
