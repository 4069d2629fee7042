package failover

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
)

// replayConn is a connection from which some bytes were read ahead.
type replayConn struct {
	net.Conn

	r      io.Reader
	remote net.Addr
}

// Read implements net.Conn.
func (c *replayConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// RemoteAddr implements net.Conn.
func (c *replayConn) RemoteAddr() net.Addr { return c.remote }

// Unwrap returns the underlying connection, for setting socket options.
func (c *replayConn) Unwrap() net.Conn { return c.Conn }

// CloseWrite half-closes the connection.
func (c *replayConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// errPeeked aborts the handshake of peekALPN.
var errPeeked = errors.New("peeked")

// peekALPN reads the TLS ClientHello, and returns its ALPN names and a connection that starts with it again.
func peekALPN(ctx context.Context, raw net.Conn) (c net.Conn, protocols []string, err error) {
	var hello bytes.Buffer
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	err = tls.Server(readOnly{&replayConn{Conn: raw, r: io.TeeReader(raw, &hello)}}, &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hi *tls.ClientHelloInfo) (*tls.Config, error) {
			protocols = hi.SupportedProtos
			return nil, errPeeked
		},
	}).HandshakeContext(ctx)
	if !errors.Is(err, errPeeked) {
		return nil, nil, err
	}
	return &replayConn{Conn: raw, r: io.MultiReader(&hello, raw), remote: raw.RemoteAddr()}, protocols, nil
}

// readOnly is a connection that discards writes.
type readOnly struct{ net.Conn }

// Write implements net.Conn.
func (readOnly) Write(p []byte) (int, error) { return len(p), nil }

// connQueue is a listener for connections that were accepted elsewhere.
type connQueue struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newConnQueue() *connQueue {
	return &connQueue{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// hand passes a connection to Accept, and waits until it is closed.
func (q *connQueue) hand(ctx context.Context, c net.Conn) {
	handed := &handedConn{Conn: c, closed: make(chan struct{})}
	select {
	case q.conns <- handed:
	case <-q.closed:
		return
	case <-ctx.Done():
		return
	}
	select {
	case <-handed.closed:
	case <-ctx.Done():
	}
}

// Accept implements net.Listener.
func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.closed) })
	return nil
}

// Addr returns a placeholder.
func (*connQueue) Addr() net.Addr { return &net.TCPAddr{} }

// handedConn is a connection that signals when it is closed.
type handedConn struct {
	net.Conn

	closed chan struct{}
	once   sync.Once
}

// Unwrap returns the underlying connection.
func (c *handedConn) Unwrap() net.Conn { return c.Conn }

// Close implements net.Conn.
func (c *handedConn) Close() error {
	defer c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
