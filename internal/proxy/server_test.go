package proxy

import (
	"bufio"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"time"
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

// TestShutdownAwaitsFirstRequests checks that a client that has just connected gets a response, because it would not repeat its request.
// One that stays silent must not hold up the shutdown.
func TestShutdownAwaitsFirstRequests(t *testing.T) {
	const request = "GET / HTTP/1.1\r\n"
	r := newRig(t, func(c *Config) { c.HTTP1, c.DrainTimeout = HTTP1Fast, time.Hour })
	r.listen(t, testID, 8000, echoRequestLine("8000"))
	fresh, silent, used := r.dialRaw(t), r.dialRaw(t), r.dialRaw(t)
	responses := bufio.NewReader(used)
	roundTripRaw(t, used, responses, "GET", request+toPort(8000)+"\r\n") // so all three have been accepted
	stopped := make(chan error, 1)
	go func() { stopped <- r.stop() }()
	if _, err := responses.ReadByte(); err == nil {
		t.Error("the idle connection is still open")
	}
	if resp, _ := roundTripRaw(t, fresh, bufio.NewReader(fresh), "GET", request+toPort(8000)+"\r\n"); resp.status != http.StatusOK {
		t.Errorf("the first request of a new connection: %+v", resp)
	}
	_ = fresh.Close()
	if _, err := silent.Read(make([]byte, 1)); err == nil {
		t.Error("the silent connection is still open")
	}
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}
