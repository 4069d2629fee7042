// Package private marks the loopback listeners that serve only the sandbox, so that the agent does not connect the proxy to them.
//
// A mark is an abstract Unix socket, which ends with its process.
package private

import (
	"context"
	"errors"
	"net"
)

func markOf(address string) string { return "@cloister-private/" + address }

type listener struct {
	net.Listener
	mark net.PacketConn
}

func (l listener) Close() error { return errors.Join(l.Listener.Close(), l.mark.Close()) }

// Listen listens on a TCP address. If that is on loopback, it is private until the listener is closed.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	var config net.ListenConfig
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	if !at.IP.IsLoopback() {
		return config.Listen(ctx, "tcp", address)
	}
	if address = at.String(); at.Port == 0 { // the mark must precede the listener, and needs its port
		free, err := config.Listen(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		address = free.Addr().String()
		_ = free.Close() // it has accepted nothing
	}
	mark, err := config.ListenPacket(ctx, "unixgram", markOf(address))
	if err != nil {
		return nil, err
	}
	ln, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, errors.Join(err, mark.Close())
	}
	return listener{ln, mark}, nil
}

// Is reports whether the listener on an IP address and port is private. Call it after connecting, because the listener could start in between.
func Is(ctx context.Context, address string) bool {
	c, err := new(net.Dialer).DialContext(ctx, "unixgram", markOf(address))
	if err == nil {
		_ = c.Close() // nothing was written
	}
	return err == nil
}
