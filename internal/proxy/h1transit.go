package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

// transit is one request on the fast path.
type transit struct {
	client  *clientConn
	proxy   *Proxy
	outcome outcome
	dest    destination
	request head
	body    requestBody
	conns   conns
	command []byte // the whole body of a command, otherwise nil

	in      []byte  // the guest's data; [from, to) is not consumed yet
	from    int     // see in
	to      int     // see in
	head    h1.Head // of the guest's response
	interim int     // bytes of interim responses
	wrote   bool    // at least part of the request was sent to the guest
	reused  bool    // the connection has carried a request before
	keep    bool    // the client's connection can be reused
	aborted bool    // the response has started and cannot be completed
	expect  expectation

	mu      sync.Mutex
	backend *backend
	cancel  context.CancelCauseFunc
	why     error // of the first cut
}

func newTransit(c *clientConn, p *Proxy) *transit {
	t := &transit{client: c, proxy: p, outcome: p.metrics.begin()}
	t.head.Fields = c.fields
	t.body.metrics = p.metrics
	t.body.open(&c.head)
	return t
}

// route decides where the request goes.
func (t *transit) route(ctx context.Context) *failure {
	c := t.client
	if string(c.head.Method) == http.MethodConnect {
		return connectRefused()
	}
	var err error
	if t.request, err = routingHead(&c.head, &c.cache); err != nil {
		return badRequest(err)
	}
	t.request.client = c.address
	if trusted := t.proxy.trusted; trusted.Contains(c.address) {
		t.request.client = trusted.Client(c.address, c.head.Values("x-forwarded-for"))
	}
	var fail *failure
	t.dest, fail = t.proxy.resolver.resolveHead(ctx, t.request)
	if fail != nil && t.left() {
		return clientGone(t.dest.target, fail.err)
	}
	return fail
}

// forward forwards the request to its guest and relays the response. A failure means that no response has been sent.
func (t *transit) forward(ctx context.Context) *failure {
	f := t.proxy.forwarder
	var fail *failure
	if t.dest, t.conns, fail = f.enter(ctx, t.dest, t); fail != nil {
		return fail
	}
	defer f.guests.leave(t.dest.id, t)
	t.in = streamBuffers.Get()
	defer func() {
		if len(t.in) == streamBufferSize { // a buffer that a long head has grown is not pooled
			streamBuffers.Put(t.in)
		}
	}()
	defer t.drop()
	defer f.countCommand(&t.dest, &t.client.head)()
	var err error
	if t.compose(); isCommand(&t.dest, t.request.method, &t.client.head) {
		buffer := f.newBodyBuffer(&t.dest)
		defer buffer.release()
		err = t.bufferCommand(buffer)
	} else {
		err = t.takeArrived()
	}
	if err != nil {
		return badRequest(err)
	}
	for {
		err := t.exchange(ctx)
		if err == nil {
			return nil
		}
		t.stopUpload()
		if again, fail := t.retry(ctx, err); !again {
			return fail
		}
	}
}

// retry reports whether to resend the request because its sandbox has moved, and prepares for that. Otherwise it returns the failure to
// report.
func (t *transit) retry(ctx context.Context, err error) (bool, *failure) {
	if errors.Is(err, errTokenMissing) {
		return false, tokenMissing(t.dest.target)
	}
	f := t.proxy.forwarder
	var bad *uploadError
	u := t.failedAttempt(err)
	if errors.As(u.err, &bad) || errors.As(u.cut, &bad) {
		return false, badRequest(bad)
	}
	dest, again, fail := f.retry(ctx, t.dest, u, resendable(t.request.method, t.wrote, t.body.pumping()))
	var to conns
	if again {
		to, fail = f.guests.move(dest, t)
	}
	switch {
	case fail != nil:
		return false, fail
	case !again:
		return false, f.diagnose(context.WithoutCancel(ctx), t.dest, u)
	}
	t.drop()
	t.dest, t.conns = dest, to
	return true, nil
}

// failedAttempt describes why the request got no response.
func (t *transit) failedAttempt(err error) failedAttempt {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.why == nil {
		err = endOf(err)
	}
	return failedAttempt{err: err, cut: t.why, clientLeft: errors.Is(t.why, errClientLeft)}
}

// endOf adds errSandboxEnded to the error of a connection that the node has closed.
func endOf(err error) error {
	if errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) || errors.Is(err, errdefs.ErrNotFound) {
		return errors.Join(errSandboxEnded, err)
	}
	return err
}

// exchange sends the request and relays the response. An error means that no response has been started.
func (t *transit) exchange(ctx context.Context) error {
	if t.command != nil {
		return t.exchangeCommand(ctx)
	}
	if err := t.connect(ctx, true); err != nil {
		return err
	}
	err := t.send()
	if err == nil {
		return t.relay(ctx)
	}
	if !t.reused || !t.stale(err) {
		return err
	}
	t.drop()
	if err := t.connect(ctx, false); err != nil {
		return err
	}
	if err := t.send(); err != nil {
		return err
	}
	return t.relay(ctx)
}

// staleError is a connection failure before the first byte of the response.
type staleError struct {
	err    error
	unsent bool // none of the request was sent either
}

func (e *staleError) Error() string { return e.err.Error() }
func (e *staleError) Unwrap() error { return e.err }

// stale reports whether the request can be retried on a new connection. It must be fully buffered, and either unsent or idempotent.
func (t *transit) stale(err error) bool {
	var stale *staleError
	if !errors.As(err, &stale) || t.isCut() || t.body.pumping() {
		return false
	}
	return stale.unsent || t.body.complete.Load() && repeatable(&t.client.head)
}

// repeatable follows net/http. PUT and DELETE should be idempotent, but not all servers comply.
func repeatable(h *h1.Head) bool {
	switch string(h.Method) {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return h.Get("Idempotency-Key") != "" || h.Get("X-Idempotency-Key") != ""
}

// connect gets a connection to the guest, from the pool if pooled is true.
func (t *transit) connect(ctx context.Context, pooled bool) error {
	if pooled {
		if b := t.conns.pool.get(t.dest.port); b != nil {
			t.reused = true
			return t.hold(b)
		}
	}
	t.reused = false
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := t.cancelOnCut(cancel); err != nil {
		return err
	}
	conn, err := t.proxy.forwarder.guests.connect(ctx, t.dest.route, t.dest.port)
	if err != nil {
		return err
	}
	return t.hold(newBackend(conn))
}

// cancelOnCut makes cut cancel a dial or a command. It returns why the request was aborted, if that has already happened.
func (t *transit) cancelOnCut(cancel context.CancelCauseFunc) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel = cancel
	return t.why
}

func (t *transit) hold(b *backend) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel = nil
	if t.why != nil {
		_ = b.Close()
		return t.why
	}
	t.backend = b
	return nil
}

// drop closes the guest's connection, if there is still one.
func (t *transit) drop() {
	t.mu.Lock()
	b := t.backend
	t.backend = nil
	t.mu.Unlock()
	if b != nil {
		_ = b.Close()
	}
}

// release returns the guest's connection to the pool.
func (t *transit) release() {
	t.mu.Lock()
	b := t.backend
	if t.why != nil {
		b = nil // drop closes it
	} else {
		t.backend = nil
	}
	t.mu.Unlock()
	if b != nil {
		t.conns.pool.put(t.dest.port, b)
	}
}

// cut aborts the request. It may be called at any time, from any goroutine.
func (t *transit) cut(why error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.why != nil {
		return
	}
	t.why = why
	if t.cancel != nil {
		t.cancel(why)
	}
	if t.backend != nil {
		_ = t.backend.Close() // under the lock, before another request can reuse it; Close does not block
	}
}

// cutBy returns why the request was aborted, or nil.
func (t *transit) cutBy() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.why
}

func (t *transit) isCut() bool { return t.cutBy() != nil }

func (t *transit) left() bool { return errors.Is(t.cutBy(), errClientLeft) }

// finish gives the client's buffer and connection back to its goroutine.
func (t *transit) finish() {
	t.stopUpload()
	t.expect.end()
	t.client.stopWatch()
	clear(t.head.Fields[:cap(t.head.Fields)]) // they point into the response buffer
	t.client.fields = t.head.Fields[:0]
}

// mayKeep reports whether the client's connection can be kept alive.
func (t *transit) mayKeep() bool {
	h := &t.client.head
	return (h.Minor > 0 && !h.Close || h.Minor == 0 && h.KeepAlive && !h.Close) && !t.client.server.draining.Load() &&
		!t.client.server.proxy.dismissing.Load()
}
