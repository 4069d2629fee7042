package socket

import (
	"net"
	"net/netip"
	"sync"
)

// Limit returns a listener that limits the number of open connections and immediately closes any excess. One client address can use at most
// a quarter of the limit. Loopback and trusted proxies are exempt from that share, because they may forward for many clients.
func Limit(l net.Listener, most int, trusted ...netip.Prefix) net.Listener {
	return &limitListener{Listener: l, limit: most, perClient: max(1, most/4), trusted: trusted, byClient: make(map[netip.Prefix]int)}
}

type limitListener struct {
	net.Listener
	limit, perClient int
	trusted          TrustedProxies

	mu       sync.Mutex
	open     int
	byClient map[netip.Prefix]int
}

// Accept returns the next connection that is within the limits.
func (b *limitListener) Accept() (net.Conn, error) {
	for {
		conn, err := b.Listener.Accept()
		if err != nil {
			return nil, err
		}
		peer, _ := netip.ParseAddrPort(conn.RemoteAddr().String()) // all other peers count as one client
		from := clientOf(peer.Addr())
		if b.acquire(from, from.Addr().IsLoopback() || b.trusted.Contains(peer.Addr())) {
			return OnClose(conn, func() { b.release(from) }), nil
		}
		_ = conn.Close() // nothing was written
	}
}

func (b *limitListener) acquire(from netip.Prefix, proxy bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open >= b.limit || b.byClient[from] >= b.perClient && !proxy {
		return false
	}
	b.open++
	b.byClient[from]++
	return true
}

func (b *limitListener) release(from netip.Prefix) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.open--
	if b.byClient[from]--; b.byClient[from] == 0 {
		delete(b.byClient, from)
	}
}

// clientOf returns the prefix that identifies a client: its IPv4 address or its IPv6 /64.
func clientOf(a netip.Addr) netip.Prefix {
	a = a.Unmap().WithZone("")
	bits := 64
	if a.Is4() || a.IsLoopback() {
		bits = a.BitLen()
	}
	return netip.PrefixFrom(a, bits).Masked()
}

// ReleaseConn is a connection that calls a release function when it is closed.
type ReleaseConn struct {
	net.Conn
	release func()
}

// OnClose returns a connection that calls release once, when it is closed.
func OnClose(c net.Conn, release func()) *ReleaseConn {
	return &ReleaseConn{Conn: c, release: sync.OnceFunc(release)}
}

// Unwrap returns the underlying connection.
func (h *ReleaseConn) Unwrap() net.Conn { return h.Conn }

// Close closes the connection and calls the release function.
func (h *ReleaseConn) Close() error {
	defer h.release()
	return h.Conn.Close()
}

// CloseWrite half-closes the connection, so that the client can still read an early response.
func (h *ReleaseConn) CloseWrite() error {
	if half, ok := h.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return h.Close()
}
