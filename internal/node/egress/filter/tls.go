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
	headTimeout = 30 * time.Second
	// maxHeadBytes limits their size.
	maxHeadBytes = 64 << 10
)

var errHelloRead = errors.New("the ClientHello has been read")

// serveTLS serves the connections to port 443 until the listener is closed.
func (f *Filter) serveTLS(ctx context.Context, l net.Listener) error {
	var sessions sync.WaitGroup
	defer sessions.Wait()
	for {
		s, err := f.accept(ctx, l, "tls", 443)
		if err != nil {
			return err
		}
		sessions.Go(func() {
			if f.tunnel(ctx, s) {
				s.close()
			} else {
				s.abort("")
			}
		})
	}
}

// tunnel connects a guest to the server that its ClientHello names. It reports whether both sides have closed in an orderly way.
func (f *Filter) tunnel(ctx context.Context, s *session) bool {
	text, hello, err := readHello(s.guest)
	if err != nil {
		s.deny("", policy.Decision{}, "no valid TLS ClientHello")
		return false
	}
	name, ok := s.authorize(text)
	if !ok {
		return false
	}
	ctx, cancel := s.context(ctx)
	upstream, err := f.connect(ctx, s, name)
	cancel()
	if err != nil {
		return false
	}
	if _, err := upstream.Write(hello); err != nil {
		return false
	}
	s.sent.Add(int64(len(hello)))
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
		return "", nil, err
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
