package filter

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

const (
	// headTimeout limits the wait for a ClientHello or the header of an HTTP request.
	headTimeout = time.Minute
	// maxHeadBytes limits their size.
	maxHeadBytes = 64 << 10
)

var errHelloRead = errors.New("the ClientHello has been read")

// serveTLS serves the connections to port 443, and all those of sandboxes with a proxy, until the listener is closed.
func (f *Filter) serveTLS(ctx context.Context, l net.Listener) error {
	var sessions sync.WaitGroup
	defer sessions.Wait()
	for {
		s, err := f.accept(ctx, l)
		if err != nil {
			return err
		}
		sessions.Go(func() {
			if !f.route(ctx, s) {
				s.abort("")
			}
		})
	}
}

// route decides on a connection and serves it, or passes it to the HTTP server. It reports false if the connection must be reset.
func (f *Filter) route(ctx context.Context, s *session) bool {
	if s.dialed.Port() == tlsPort {
		return f.routeTLS(ctx, s)
	}
	switch d := s.authorizeAddress(""); {
	case d.Allowed:
		return f.tunnel(ctx, s, "", nil)
	case s.dialed.Port() == httpPort:
		f.requests.put(f.newHTTPConn(s))
		return true
	default:
		s.deny("", d, "")
		return false
	}
}

// routeTLS is route for port 443. A connection to an allowed address may use another protocol than TLS.
func (f *Filter) routeTLS(ctx context.Context, s *session) bool {
	text, hello, err := readHello(s.guest)
	if s.sandbox.currentRules().Name(text).Allowed || !s.authorizeAddress(text).Allowed {
		if err != nil {
			s.deny("", policy.Decision{}, "no valid TLS ClientHello")
			return false
		}
		if _, ok := s.authorize(text); !ok {
			return false
		}
	}
	t := s.currentTarget()
	if !t.decrypted {
		return f.tunnel(ctx, s, t.name, hello)
	}
	if err = f.decrypt(ctx, s, t.name, hello); err != nil {
		s.fail(err)
	}
	return err == nil
}

// tunnel relays a session to its target. hello is what the guest has already sent. It reports whether both sides have closed in an orderly
// way.
func (f *Filter) tunnel(ctx context.Context, s *session, name string, hello []byte) bool {
	ctx, cancel := s.context(ctx)
	upstream, err := f.connect(ctx, s, name, hello)
	cancel()
	if err != nil {
		return false
	}
	defer s.close() // no effect after a reset
	return s.relay(upstream)
}

// readHello returns the server name of a ClientHello, which may be empty, and all bytes that it has read. It writes nothing. crypto/tls does
// the parsing, and reassembles a message that spans records.
func readHello(c net.Conn) (name string, read []byte, err error) {
	if err := c.SetReadDeadline(time.Now().Add(headTimeout)); err != nil {
		return "", nil, err
	}
	var seen bytes.Buffer
	config := &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name = hello.ServerName
		return nil, errHelloRead
	}}
	err = tls.Server(readOnlyConn{c, io.TeeReader(io.LimitReader(c, maxHeadBytes), &seen)}, config).HandshakeContext(context.Background())
	if !errors.Is(err, errHelloRead) {
		return "", seen.Bytes(), errors.Join(err, c.SetReadDeadline(time.Time{}))
	}
	return name, seen.Bytes(), c.SetReadDeadline(time.Time{})
}

// readOnlyConn discards the alert with which crypto/tls ends the handshake.
type readOnlyConn struct {
	net.Conn
	from io.Reader
}

func (c readOnlyConn) Read(p []byte) (int, error) { return c.from.Read(p) }

func (readOnlyConn) Write(p []byte) (int, error) { return len(p), nil }
