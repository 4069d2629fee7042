package socket

import (
	"crypto/tls"
	"net"
	"time"
)

const (
	// firstByte is the timeout for a client's first byte, which selects TLS or plain HTTP.
	firstByte = 30 * time.Second
	// firstRead is large enough for the first write of most clients.
	firstRead = 2 << 10
)

// IsTLS reports whether b, the first byte of a connection, starts a TLS handshake record (RFC 8446, section 5.1). No HTTP request
// starts with that byte.
func IsTLS(b byte) bool { return b == 0x16 }

// Secure wraps l in TLS, like tls.NewListener. If plain returns true for a connection, TLS is optional and is detected from the first byte.
// A nil plain requires TLS for all connections.
func Secure(l net.Listener, cfg *tls.Config, plain func(net.Conn) bool) net.Listener {
	if plain == nil {
		return tls.NewListener(l, cfg)
	}
	return merge(func(conn net.Conn) net.Conn {
		if !plain(conn) {
			return tls.Server(conn, cfg)
		}
		begun := read(conn)
		switch {
		case begun == nil:
			return nil
		case IsTLS(begun.rest[0]):
			return tls.Server(begun, cfg)
		}
		return begun
	}, l)
}

// ReplayConn is a connection that first replays bytes that were already read from it.
type ReplayConn struct {
	net.Conn
	rest []byte
}

// Unread returns a connection that yields rest and then the data of conn. It takes ownership of rest.
func Unread(conn net.Conn, rest []byte) *ReplayConn { return &ReplayConn{Conn: conn, rest: rest} }

// Unwrap returns the underlying connection.
func (b *ReplayConn) Unwrap() net.Conn { return b.Conn }

// read waits for a client's first bytes. It returns nil if none arrive.
func read(conn net.Conn) *ReplayConn {
	buf := make([]byte, firstRead)
	_ = conn.SetReadDeadline(time.Now().Add(firstByte)) // fails only on a closed connection
	n, _ := conn.Read(buf)
	if n == 0 || conn.SetReadDeadline(time.Time{}) != nil {
		return nil
	}
	return Unread(conn, buf[:n])
}

// Read returns the replayed bytes first.
func (b *ReplayConn) Read(p []byte) (int, error) {
	if len(b.rest) == 0 {
		return b.Conn.Read(p)
	}
	n := copy(p, b.rest)
	if b.rest = b.rest[n:]; len(b.rest) == 0 {
		b.rest = nil // free the buffer: the connection may stay open for hours
	}
	return n, nil
}

// CloseWrite half-closes the connection.
func (b *ReplayConn) CloseWrite() error {
	if half, ok := b.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return b.Close()
}
