package proxy

import (
	"net"
	"net/netip"
	"testing"
)

// queuedListener accepts one connection from each of a list of addresses.
type queuedListener struct {
	net.Listener
	from []string
}

type connFrom struct {
	net.Conn
	addr net.Addr
}

func (c connFrom) RemoteAddr() net.Addr { return c.addr }

func (l *queuedListener) Accept() (net.Conn, error) {
	if len(l.from) == 0 {
		return nil, net.ErrClosed
	}
	conn, _ := net.Pipe()
	addr := net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(l.from[0]), 1))
	l.from = l.from[1:]
	return connFrom{conn, addr}, nil
}

func TestOneClientCannotTakeAllConnections(t *testing.T) {
	const greedy, other, balancer = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	r := newRig(t, func(cfg *Config) {
		cfg.MaxConnections, cfg.TrustedProxies = 8, []netip.Prefix{netip.MustParsePrefix(balancer + "/32")}
	})
	l := r.proxy.bound(&queuedListener{from: []string{greedy, greedy, greedy, other, balancer, balancer, balancer}})
	got := make(map[string]int)
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		got[addressOf(conn.RemoteAddr().String()).String()]++
	}
	if got[greedy] != 2 || got[other] != 1 || got[balancer] != 3 {
		t.Errorf("accepted %v", got)
	}
}
