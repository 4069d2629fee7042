package filter

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

// idleTimeout limits the time between two requests on a connection.
const idleTimeout = 5 * time.Minute

// serveHTTP serves the connections to port 80 until the listener is closed. It decides on each request and encodes it again, so that a
// server cannot read it as a request for another host.
func (f *Filter) serveHTTP(ctx context.Context, l net.Listener) error {
	type connKey struct{}
	server := &http.Server{
		ReadHeaderTimeout: headTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeadBytes, DisableGeneralOptionsHandler: true,
		ErrorLog:    slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // guests must not be able to fill the node's log
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*httpConn); ok {
			c.serve(ctx, w, r, server)
		}
	})
	return server.Serve(&httpListener{Listener: l, accept: func() (net.Conn, error) {
		s, err := f.accept(ctx, l, "http", 80)
		if err != nil {
			return nil, err
		}
		return f.newHTTPConn(s), nil
	}})
}

type httpListener struct {
	net.Listener
	accept func() (net.Conn, error)
}

func (l *httpListener) Accept() (net.Conn, error) { return l.accept() }

// httpConn is a guest's connection with its own transport, so that no two guests share an upstream connection.
type httpConn struct {
	*net.TCPConn
	session   *session
	transport *http.Transport
	name      string // of the previous request
}

func (f *Filter) newHTTPConn(s *session) *httpConn {
	return &httpConn{TCPConn: s.guest, session: s, transport: &http.Transport{
		DisableCompression: true, MaxConnsPerHost: 1, MaxResponseHeaderBytes: 4 * maxHeadBytes, ExpectContinueTimeout: time.Second,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			ctx, cancel := s.context(ctx)
			defer cancel()
			conn, err := f.connect(ctx, s, socket.Hostname(address))
			if err != nil {
				return nil, err
			}
			return &countingConn{Conn: conn, tcp: conn, session: s}, nil
		},
	}}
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
	if strings.Contains(strings.ToLower(strings.Join(r.Header["Upgrade"], ",")), "h2") { // HTTP/2 would carry further requests unchecked
		r.Header.Del("Upgrade")
	}
	_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/1 supports it
	w.Header()["Content-Type"] = nil                     // net/http must not guess one
	// Not the request's context, which net/http cancels when the client closes its sending side.
	ctx, cancel := s.context(context.WithValue(ctx, http.ServerContextKey, server))
	defer cancel()
	proxy := httputil.ReverseProxy{
		Transport: c.transport, FlushInterval: -1, ErrorLog: server.ErrorLog,
		Rewrite:      func(p *httputil.ProxyRequest) { rewrite(p, name) },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { s.abort("") },
	}
	proxy.ServeHTTP(w, r.WithContext(ctx))
}

// rewrite addresses a request to the name, and restores what ReverseProxy removes on behalf of a server.
func rewrite(p *httputil.ProxyRequest, name string) {
	p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.RawQuery = "http", name, p.In.URL.RawQuery
	p.Out.URL.Opaque = "" // it could be sent as an absolute URL with another host
	for _, header := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := p.In.Header[header]; ok {
			p.Out.Header[header] = values
		}
	}
}

// countingConn counts the bytes of an upstream connection.
type countingConn struct {
	net.Conn
	tcp     *net.TCPConn
	session *session
}

func (c *countingConn) Read(p []byte) (int, error) {
	n, err := c.tcp.Read(p)
	c.session.received.Add(int64(n))
	return n, err
}

func (c *countingConn) Write(p []byte) (int, error) {
	c.session.sent.Add(int64(len(p))) // first, because the response may end the session before the call returns
	return c.tcp.Write(p)
}

// CloseWrite passes on the half-close of an upgraded connection.
func (c *countingConn) CloseWrite() error { return c.tcp.CloseWrite() }
