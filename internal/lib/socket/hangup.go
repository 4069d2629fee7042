package socket

import (
	"context"
	"net"
	"syscall"
)

type connKey struct{}

// WithConn stores a connection for HungUp. It is a ConnContext of an http.Server.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// HungUp reports whether the peer has closed the connection of WithConn, even if data that it sent before is still unread. net/http
// notices that only after the handler has read the request's body.
func HungUp(ctx context.Context) bool {
	conn := socketOf(ctx.Value(connKey{}))
	if conn == nil {
		return false
	}
	raw, err := conn.SyscallConn()
	closed := true // if this side has closed it
	if err == nil {
		_ = raw.Control(func(fd uintptr) { closed = peerClosed(fd) })
	}
	return closed
}

// socketOf returns the socket below the wrappers of a connection, or nil.
func socketOf(c any) syscall.Conn {
	for {
		switch conn := c.(type) {
		case syscall.Conn:
			return conn
		case interface{ Unwrap() net.Conn }:
			c = conn.Unwrap()
		case interface{ NetConn() net.Conn }:
			c = conn.NetConn()
		default:
			return nil
		}
	}
}
