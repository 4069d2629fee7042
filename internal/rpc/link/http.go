package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// BaseURL is the placeholder base URL of requests over links. The HTTP client determines the destination.
const BaseURL = "http://link"

// memberKey is the context key for the member that opened the stream.
type memberKey struct{}

// MemberFrom returns the member that opened the request's stream.
func MemberFrom(ctx context.Context) (types.Member, bool) {
	m, ok := ctx.Value(memberKey{}).(types.Member)
	return m, ok
}

// WithMember returns a context for which MemberFrom returns m. It is for in-process calls and tests.
func WithMember(ctx context.Context, m types.Member) context.Context {
	return context.WithValue(ctx, memberKey{}, m)
}

// Limits of HTTP on streams.
const (
	maxHeaderBytes = 64 << 10
	idleHTTP       = 90 * time.Second
	// maxCalls limits the concurrent calls on one connection. Further calls open another.
	maxCalls = 1000
	// receiveWindow is the flow-control window of one call's body, in bytes.
	receiveWindow = 1 << 20
)

func protocols(multiplexed bool) *http.Protocols {
	var p http.Protocols
	p.SetHTTP1(!multiplexed)
	p.SetUnencryptedHTTP2(multiplexed)
	return &p
}

// httpEnd serves HTTP on single streams.
type httpEnd struct{ server *http.Server }

// newHTTPEnd returns nil if h is nil.
func newHTTPEnd(h http.Handler, multiplexed bool) *httpEnd {
	if h == nil {
		return nil
	}
	return &httpEnd{server: &http.Server{
		Handler:           h,
		Protocols:         protocols(multiplexed),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxCalls, MaxReceiveBufferPerStream: receiveWindow},
		ReadHeaderTimeout: idleHTTP,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // handlers log for themselves
		BaseContext: func(l net.Listener) context.Context {
			return l.(*oneConn).ctx //nolint:errcheck,forcetypeassert // serve passes nothing else
		},
	}}
}

// serve accepts the stream and serves its requests until it closes.
func (e *httpEnd) serve(ctx context.Context, c net.Conn, from types.Member) {
	if accept(c) != nil {
		return
	}
	ctx, cancel := context.WithCancel(WithMember(ctx, from))
	defer cancel()
	l := &oneConn{ctx: ctx, closed: make(chan struct{})}
	l.conn = &notifyConn{Conn: c, closed: sync.OnceFunc(func() { close(l.closed) })}
	stop := context.AfterFunc(ctx, func() { _ = l.conn.Close() })
	defer stop()
	_ = e.server.Serve(l) // returns when the connection closes
}

// oneConn is a listener with a single connection. The second Accept blocks until that connection is closed.
type oneConn struct {
	ctx    context.Context //nolint:containedctx // BaseContext hands it to the requests
	conn   net.Conn
	given  bool
	closed chan struct{}
}

// Accept returns the connection once. Only the server's loop calls it.
func (l *oneConn) Accept() (net.Conn, error) {
	if !l.given {
		l.given = true
		return l.conn, nil
	}
	<-l.closed
	return nil, io.EOF
}

// Close does nothing. The connection is closed separately.
func (l *oneConn) Close() error { return nil }

// Addr returns the connection's local address.
func (l *oneConn) Addr() net.Addr { return l.conn.LocalAddr() }

// notifyConn is a connection that calls a function when it is closed.
type notifyConn struct {
	net.Conn

	closed func()
}

// Close closes the connection and calls the function.
func (t *notifyConn) Close() error {
	defer t.closed()
	return t.Conn.Close()
}

// transport sends requests over streams. Any failure to get a response is ErrUnavailable, even in the middle of a call.
type transport struct{ *http.Transport }

// RoundTrip implements http.RoundTripper.
func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.Transport.RoundTrip(r)
	if !t.Protocols.UnencryptedHTTP2() { // the other streams can be upgraded, and their readers resume them
		return resp, unavailable(r, err)
	}
	if err == nil {
		resp.Body = callBody{resp.Body, r}
	}
	return resp, callError(r, err)
}

// callError is unavailable for an RPC. The errors of opening a stream have that kind already, so any other has interrupted the call.
func callError(r *http.Request, err error) error {
	if err == nil || r.Context().Err() != nil || errors.Is(err, errdefs.ErrUnavailable) {
		return err
	}
	return interruptedError{unavailable(r, err)}
}

// interruptedError adds ErrInterrupted to an error, without changing its text.
type interruptedError struct{ error }

func (e interruptedError) Unwrap() []error { return []error{e.error, errdefs.ErrInterrupted} }

// unavailable adds ErrUnavailable to the error of a request that its caller has not canceled.
func unavailable(r *http.Request, err error) error {
	if err == nil || r.Context().Err() != nil || errors.Is(err, errdefs.ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: %w", errdefs.ErrUnavailable, err)
}

// callBody is the body of an RPC's response.
type callBody struct {
	io.ReadCloser
	request *http.Request
}

func (b callBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		return n, err
	}
	return n, callError(b.request, err)
}

// newTransport returns a transport that gets its connections from open.
func newTransport(multiplexed bool, open func(ctx context.Context) (net.Conn, error)) transport {
	return transport{&http.Transport{
		DialContext:            func(ctx context.Context, _, _ string) (net.Conn, error) { return open(ctx) },
		Protocols:              protocols(multiplexed),
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: receiveWindow},
		DisableCompression:     true,
		MaxIdleConnsPerHost:    4,
		IdleConnTimeout:        idleHTTP,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}}
}
