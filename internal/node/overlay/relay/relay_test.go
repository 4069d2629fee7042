package relay

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

type memberKey struct{}

func memberOf(ctx context.Context) (types.Member, bool) {
	m, ok := ctx.Value(memberKey{}).(types.Member)
	return m, ok
}

// node is a relay with a fake tunnel.
type node struct {
	id     types.NodeID
	tunnel *net.UDPConn
	relay  *Relay
	server *httptest.Server
	dials  atomic.Int32
}

func pair(t *testing.T) [2]*node {
	t.Helper()
	both := [2]*node{{id: "aaaaaa"}, {id: "bbbbbb"}}
	for i, n := range both {
		other := both[1-i]
		var err error
		if n.tunnel, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.tunnel.Close() })
		n.relay = New(Config{
			Self: n.id, Port: uint16(n.tunnel.LocalAddr().(*net.UDPAddr).Port), MemberOf: memberOf, //nolint:errcheck,forcetypeassert // a UDP socket has a UDP address
			Dial: func(ctx context.Context, node types.NodeID) (net.Conn, error) {
				if node != other.id {
					return nil, errors.New("nobody of that name")
				}
				n.dials.Add(1)
				return new(net.Dialer).DialContext(ctx, "tcp4", other.server.Listener.Addr().String())
			},
		})
		t.Cleanup(n.relay.Close)
	}
	for i, n := range both {
		from := types.Member{Role: types.RoleNode, ID: string(both[1-i].id)}
		n.server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n.relay.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), memberKey{}, from)))
		}))
		t.Cleanup(n.server.Close)
	}
	return both
}

// syncUntil syncs both relays until they reach the expected state.
func syncUntil(t *testing.T, both [2]*node, needed bool, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(30 * time.Second)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s; routes: %+v and %+v", what, both[0].relay.Route("bbbbbb"), both[1].relay.Route("aaaaaa"))
		}
		for i, n := range both {
			n.relay.Sync(map[types.NodeID]bool{both[1-i].id: needed})
		}
		<-tick.C
	}
}

// shareOneStream reports whether both relays use the same connection, and no concurrent dial can still replace it.
func shareOneStream(both [2]*node) bool {
	for _, n := range both {
		n.relay.mu.Lock()
		defer n.relay.mu.Unlock()
	}
	a, b := both[0].relay.routes[both[1].id], both[1].relay.routes[both[0].id]
	return !a.dialing && !b.dialing && a.stream != nil && b.stream != nil &&
		a.stream.conn.LocalAddr().String() == b.stream.conn.RemoteAddr().String() &&
		b.stream.conn.LocalAddr().String() == a.stream.conn.RemoteAddr().String()
}

// TestRelay relays packets between two nodes that open streams concurrently, and again after the stream is interrupted.
func TestRelay(t *testing.T) {
	both := pair(t)
	there := func() bool {
		a, b := both[0].relay.Route("bbbbbb"), both[1].relay.Route("aaaaaa")
		return a.Address.IsValid() && b.Address.IsValid() && a.Latency > 0 && b.Latency > 0 && shareOneStream(both)
	}
	syncUntil(t, both, true, "both to have a path", there)
	checkRelaying(t, both)
	both[0].relay.mu.Lock()
	broken := both[0].relay.routes["bbbbbb"].stream
	both[0].relay.mu.Unlock()
	_ = broken.conn.Close()
	syncUntil(t, both, true, "a different path", func() bool {
		both[0].relay.mu.Lock()
		defer both[0].relay.mu.Unlock()
		s := both[0].relay.routes["bbbbbb"].stream
		return s != nil && s != broken && s.latency() > 0
	})
	syncUntil(t, both, true, "both to have a path again", there)
	checkRelaying(t, both)
	both[0].relay.Sync(nil)
	if w := both[0].relay.Route("bbbbbb"); w.Address.IsValid() {
		t.Errorf("a removed node still has the address %s", w.Address)
	}
}

func checkRelaying(t *testing.T, both [2]*node) {
	t.Helper()
	for i, n := range both {
		other := both[1-i]
		for _, size := range []int{1, heartbeatBytes, 1500, 60000} {
			sent := make([]byte, size)
			sent[0] = 4 // like a WireGuard data message
			if _, err := n.tunnel.WriteToUDPAddrPort(sent, n.relay.Route(other.id).Address); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, 1<<16)
			_ = other.tunnel.SetReadDeadline(time.Now().Add(30 * time.Second))
			read, from, err := other.tunnel.ReadFromUDPAddrPort(got)
			if err != nil || read != size || from != other.relay.Route(n.id).Address {
				t.Errorf("%d bytes from %s, %v; want %d from %s", read, from, err, size, other.relay.Route(n.id).Address)
			}
		}
	}
}

// TestRejectsUnauthorizedStreams rejects streams from callers that are not nodes or share no network with this one.
func TestRejectsUnauthorizedStreams(t *testing.T) {
	both := pair(t)
	both[0].relay.Sync(map[types.NodeID]bool{"bbbbbb": false})
	for what, c := range map[string]struct {
		from   types.Member
		id     string
		status int
	}{
		"nobody":       {types.Member{}, "bbbbbb", http.StatusForbidden},
		"a proxy":      {types.Member{Role: types.RoleProxy, ID: "bbbbbb"}, "bbbbbb", http.StatusForbidden},
		"another node": {types.Member{Role: types.RoleNode, ID: "cccccc"}, "bbbbbb", http.StatusForbidden},
		"unknown node": {types.Member{Role: types.RoleNode, ID: "cccccc"}, "cccccc", http.StatusServiceUnavailable},
	} {
		r := httptest.NewRequestWithContext(context.WithValue(t.Context(), memberKey{}, c.from), http.MethodGet, Path, nil)
		r.Header.Set("Upgrade", protocol)
		r.Header.Set(fromHeader, c.id)
		w := httptest.NewRecorder()
		both[0].relay.ServeHTTP(w, r)
		if w.Code != c.status {
			t.Errorf("%s: status %d, %s; want %d", what, w.Code, w.Body, c.status)
		}
	}
}
