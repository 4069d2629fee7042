package filter

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/lib/urlpath"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

// idleTimeout limits the time between two requests on a connection.
const idleTimeout = 5 * time.Minute

// acceptHTTP accepts the connections to port 80 until the listener is closed.
func (f *Filter) acceptHTTP(ctx context.Context, l net.Listener) error {
	for {
		s, err := f.accept(ctx, l)
		if err != nil {
			return err
		}
		f.requests.put(f.newHTTPConn(s))
	}
}

// serveHTTP serves the plain and the decrypted connections until their queue is closed. It decides on each request and encodes it again, so
// that a server cannot read it as a request for another host.
func (f *Filter) serveHTTP(ctx context.Context) error {
	const maxStreams = 100
	type connKey struct{}
	server := &http.Server{
		ReadHeaderTimeout: headTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeadBytes, DisableGeneralOptionsHandler: true,
		HTTP2:    &http.HTTP2Config{MaxConcurrentStreams: maxStreams},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // guests must not be able to fill the node's log
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if secure, ok := c.(*tls.Conn); ok {
				c = secure.NetConn()
			}
			return context.WithValue(ctx, connKey{}, c)
		},
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch c := r.Context().Value(connKey{}).(type) {
		case *httpConn:
			c.serve(ctx, w, r, server)
		case *decryptedConn:
			c.serve(w, r)
		}
	})
	return server.Serve(f.requests)
}

// connQueue is a listener for connections that were accepted elsewhere.
type connQueue struct {
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

func newConnQueue() *connQueue {
	return &connQueue{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// put waits until the connection is accepted. If the queue is closed, it closes the connection.
func (q *connQueue) put(c net.Conn) {
	select {
	case q.conns <- c:
	case <-q.closed:
		_ = c.Close() // the filter is stopping
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Close() error {
	q.closeOnce.Do(func() { close(q.closed) })
	return nil
}

func (*connQueue) Addr() net.Addr { return &net.TCPAddr{} }

// httpConn is a guest's connection with its own transport, so that no two guests share an upstream connection.
type httpConn struct {
	*net.TCPConn
	session   *session
	transport *http.Transport
	name      string // of the previous request
}

func (f *Filter) newHTTPConn(s *session) *httpConn {
	return &httpConn{TCPConn: s.guest, session: s, transport: f.newTransport(s)}
}

func (f *Filter) newTransport(s *session) *http.Transport {
	return &http.Transport{
		TLSHandshakeTimeout: dialTimeout, IdleConnTimeout: idleTimeout,
		DisableCompression: true, MaxConnsPerHost: 1, MaxResponseHeaderBytes: 4 * maxHeadBytes, ExpectContinueTimeout: time.Second,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			ctx, cancel := s.context(ctx)
			defer cancel()
			conn, err := f.connect(ctx, s, socket.Hostname(address), nil)
			if err != nil {
				return nil, err
			}
			return &countingConn{stream: conn, session: s}, nil
		},
	}
}

// Close ends the session.
func (c *httpConn) Close() error {
	c.session.close()
	c.transport.CloseIdleConnections()
	return nil
}

// serve forwards one request. A denial or failure resets the connection, because clients would take an error page for the server's response.
func (c *httpConn) serve(ctx context.Context, w http.ResponseWriter, r *http.Request, server *http.Server) {
	s := c.session
	if r.Method == http.MethodConnect {
		s.deny("", policy.Decision{}, "CONNECT is not allowed")
		s.abort("")
		return
	}
	name, ok := s.authorize(socket.Hostname(r.Host))
	if !ok {
		s.abort("")
		return
	}
	if name != c.name {
		c.transport.CloseIdleConnections()
		c.name = name
	}
	// Not the request's context, which net/http cancels when the client closes its sending side.
	ctx, cancel := s.context(context.WithValue(ctx, http.ServerContextKey, server))
	defer cancel()
	forward(w, r.WithContext(ctx), &httputil.ReverseProxy{
		Transport:    c.transport,
		Rewrite:      func(p *httputil.ProxyRequest) { rewrite(p, name) },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { s.abort("") },
	})
}

// forward passes a request and its response on, without buffering either.
func forward(w http.ResponseWriter, r *http.Request, proxy *httputil.ReverseProxy) {
	if strings.Contains(strings.ToLower(strings.Join(r.Header["Upgrade"], ",")), "h2") { // HTTP/2 would carry further requests unchecked
		r.Header.Del("Upgrade")
	}
	_ = http.NewResponseController(w).EnableFullDuplex() // both protocols support it
	w.Header()["Content-Type"] = nil                     // net/http must not guess one
	proxy.FlushInterval, proxy.BufferPool, proxy.ErrorLog = -1, bufferPool{}, slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if resp.ContentLength == 0 { // gRPC reports errors in headers that also end the stream
			proxy.FlushInterval = 0
		}
		return nil
	}
	r.Body = &upload{body: r.Body}
	proxy.ServeHTTP(w, r)
}

// upload is a request's body that ReverseProxy may close. Closing the original would wait for a client that has stopped sending.
type upload struct {
	body   io.Reader
	closed atomic.Bool
}

// Read reads from the client.
func (u *upload) Read(p []byte) (int, error) {
	if u.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	return u.body.Read(p)
}

// Close makes later reads fail.
func (u *upload) Close() error {
	u.closed.Store(true)
	return nil
}

// rewrite addresses a request to the name, and restores what ReverseProxy removes on behalf of a server.
func rewrite(p *httputil.ProxyRequest, name string) {
	p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.RawQuery = "http", name, p.In.URL.RawQuery
	setPath(p.Out.URL, p.In.URL.RawPath)
	for _, header := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := p.In.Header[header]; ok {
			p.Out.Header[header] = values
		}
	}
}

// setPath has a URL sent with the guest's encoding of its path, which is empty if it is the default one. net/url would decode all escapes in
// a path that has a character such as '|'.
func setPath(u *url.URL, raw string) {
	if strings.HasPrefix(raw, "/") && !strings.HasPrefix(raw, "//") && !strings.Contains(raw, " ") {
		u.Opaque = raw
		return
	}
	// Any other Opaque could be sent as an absolute URL with another host, or split the request line.
	u.Opaque, u.RawPath = "", urlpath.Escaped(&url.URL{Path: u.Path, RawPath: raw})
}

// countingConn counts the bytes of an upstream connection.
type countingConn struct {
	stream
	session *session
}

func (c *countingConn) Read(p []byte) (int, error) {
	n, err := c.stream.Read(p)
	c.session.received.Add(int64(n))
	return n, err
}

func (c *countingConn) Write(p []byte) (int, error) {
	c.session.sent.Add(int64(len(p))) // first, because the response may end the session before the call returns
	return c.stream.Write(p)
}
