package link_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

func TestCallsBothWays(t *testing.T) {
	r := newRig(t)
	l, _ := r.link(nodeA, link.Handlers{RPC: rpcOf("node")})
	for range 3 {
		if got, err := get(t.Context(), l.HTTPClient(), ""); err != nil || got != "server for node/nodeaa" {
			t.Errorf("the node's call: %q, %v", got, err)
		}
		if got, err := get(t.Context(), r.hub.NodeClient("nodeaa"), ""); err != nil || got != "node for server/" {
			t.Errorf("the server's call: %q, %v", got, err)
		}
	}
	_, err := get(t.Context(), r.hub.NodeClient("nodeaa"), "missing")
	if connect.CodeOf(err) != connect.CodeNotFound {
		t.Errorf("an error of a handler: %v; want it with its code", err)
	}
	if _, err := get(t.Context(), r.hub.NodeClient("nodebb"), ""); !errors.Is(err, errdefs.ErrUnavailable) || connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("a call to a node without a link: %v; want unavailable", err)
	}
}

func TestHubReportsPeerUpAndDown(t *testing.T) {
	r := newRig(t)
	_, stop := r.link(nodeA, link.Handlers{})
	p := <-r.up
	if p.Member != nodeA || p.Remote.Addr().String() != "127.0.0.1" || p.Since.IsZero() {
		t.Errorf("up: %+v", p)
	}
	if all := r.hub.Peers(); len(all) != 1 || all[0] != p {
		t.Errorf("peers: %+v", all)
	}
	stop()
	if got := <-r.down; got != p {
		t.Errorf("down: %+v; want %+v", got, p)
	}
	if r.hub.Connected(nodeA) {
		t.Error("node is still connected after it stopped")
	}
}

// TestDuplicateIsRejected keeps the link of a member while a copy of it dials.
func TestDuplicateIsRejected(t *testing.T) {
	r := newRig(t)
	r.link(nodeA, link.Handlers{RPC: rpcOf("first")})
	second := r.unlinked(nodeA, link.Handlers{RPC: rpcOf("second")})
	run(t, second.Run)
	r.wait("the rejection", func() bool { return errors.Is(second.Err(), link.ErrDuplicate) })
	if got, err := get(t.Context(), r.hub.NodeClient("nodeaa"), ""); err != nil || got != "first for server/" || len(r.down) > 0 {
		t.Errorf("got %q, %v and %d ended links; want the first host", got, err, len(r.down))
	}
	if o := r.Origin(t.Context(), nodeA); !o.Host.IsLoopback() || !o.Copy.IsLoopback() {
		t.Errorf("stored origin: %+v", o)
	}
}

// TestCopyDoesNotConnectFirst has a host dial a new hub before the host that last used its identity. It is admitted only if that host
// stays away, as after a change of address.
func TestCopyDoesNotConnectFirst(t *testing.T) {
	original, own := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("127.0.0.1")
	for name, tt := range map[string]struct {
		origin link.Origin
		err    error
		hold   time.Duration
	}{
		"unknown host": {link.Origin{Host: original}, errdefs.ErrUnavailable, 8 * time.Second},
		"known copy":   {link.Origin{Host: original, Copy: own}, link.ErrDuplicate, 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.link(nodeB, link.Handlers{}) // the hub has started
			link.Age(r.hub, -time.Hour)
			r.SetOrigin(t.Context(), nodeA, tt.origin)
			l := r.unlinked(nodeA, link.Handlers{})
			run(t, l.Run)
			r.wait("the rejection", func() bool { return errors.Is(l.Err(), tt.err) })
			link.Age(r.hub, time.Hour+tt.hold)
			r.wait("the link", func() bool { return r.hub.Connected(nodeA) })
			if o := r.Origin(t.Context(), nodeA); o != (link.Origin{Host: own}) {
				t.Errorf("stored origin: %+v", o)
			}
		})
	}
}

// TestReplacedLink checks that a second process with the same certificate connects once the first stops responding.
func TestReplacedLink(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	f := newFreezer(t, func() string { return r.addr })
	stop := run(t, link.New(link.Config{
		Self: nodeA, Servers: func() []string { return []string{f.addr} }, TLS: r.identity(nodeA).ClientTLS,
		Handlers: link.Handlers{RPC: rpcOf("first")}, Logger: logger(),
	}).Run)
	first := <-r.up
	f.freeze()
	second := r.unlinked(nodeA, link.Handlers{RPC: rpcOf("second")})
	run(t, second.Run)
	if got := <-r.down; got != first {
		t.Errorf("down: %+v; want %+v", got, first)
	}
	<-r.up
	stop()
	r.wait("a call to the second", func() bool {
		got, err := get(t.Context(), r.hub.NodeClient("nodeaa"), "")
		return err == nil && got == "second for server/"
	})
}

func TestServerRestarts(t *testing.T) {
	r := newRig(t)
	l, _ := r.link(nodeA, link.Handlers{RPC: rpcOf("node")})
	for range 3 {
		r.stop()
		r.wait("the link to close", func() bool { return !l.Connected() })
		if _, err := get(t.Context(), l.HTTPClient(), ""); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("a call without a server: %v; want ErrUnavailable", err)
		}
		r.serve(r.addr)
		r.wait("the link to reconnect", func() bool { return link.Ready(l) && link.HubReady(r.hub, nodeA) })
		if _, err := get(t.Context(), l.HTTPClient(), ""); err != nil {
			t.Errorf("after a restart: %v", err)
		}
		if _, err := get(t.Context(), r.hub.NodeClient("nodeaa"), ""); err != nil {
			t.Errorf("after a restart: %v", err)
		}
	}
}

// TestDroppedLink checks that a member reconnects after the hub drops its link.
func TestDroppedLink(t *testing.T) {
	r := newRig(t)
	l, _ := r.link(nodeA, link.Handlers{RPC: rpcOf("node")})
	<-r.up
	r.hub.Drop(nodeA)
	<-r.down
	<-r.up
	r.wait("calls", func() bool { _, err := get(t.Context(), l.HTTPClient(), ""); return err == nil })
}

// TestUntrustedClientsAreRejected connects with another cluster's certificate and with none.
func TestUntrustedClientsAreRejected(t *testing.T) {
	r := newRig(t)
	other := newRig(t)
	foreign := link.New(link.Config{
		Self: nodeA, Servers: func() []string { return []string{r.addr} }, TLS: other.identity(nodeA).ClientTLS, Logger: logger(),
	})
	run(t, foreign.Run)
	r.wait("a rejection", func() bool { return foreign.Err() != nil && strings.Contains(foreign.Err().Error(), "tls:") })

	nobody := r.identity(nodeA).ClientTLS(server)
	nobody.Certificates, nobody.NextProtos = nil, []string{"cloister-link/1"}
	c, err := (&tls.Dialer{Config: nobody}).DialContext(t.Context(), "tcp", r.addr)
	if err == nil {
		_, err = c.Read(make([]byte, 1)) // TLS 1.3 tells the client after its handshake
		_ = c.Close()
	}
	if err == nil || errors.Is(err, io.EOF) {
		t.Errorf("a link without a certificate: %v; want a TLS error", err)
	}
	if len(r.hub.Peers()) != 0 {
		t.Errorf("peers: %v; want none", r.hub.Peers())
	}
}

// TestJoinNeedsNoCertificate sends an HTTP request with server authentication only.
func TestJoinNeedsNoCertificate(t *testing.T) {
	r := newRig(t)
	conf := r.identity(nodeA).ClientTLS(server)
	conf.Certificates = nil
	transport := &http.Transport{TLSClientConfig: conf, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+r.addr+"/", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if body, err := io.ReadAll(resp.Body); err != nil || string(body) != "joined" || resp.ProtoMajor != 2 {
		t.Errorf("HTTP/%d: %q, %v; want joined over HTTP/2", resp.ProtoMajor, body, err)
	}
}

// TestStalledBulk checks that calls succeed while unread data fills the bulk connection.
func TestStalledBulk(t *testing.T) {
	r := newRig(t)
	l, _ := r.link(nodeA, tcpGuest(t, func(c *net.TCPConn) {
		_, _ = io.Copy(io.Discard, c) // until the stream is cut
	}))
	deaf := link.Handlers{RPC: rpcOf("deaf"), Guest: func(context.Context, types.Member, types.SandboxID, uint16) (net.Conn, error) {
		near, far := net.Pipe() // far is never read
		t.Cleanup(func() { _ = far.Close() })
		return near, nil
	}}
	_, _ = r.link(nodeB, deaf)
	for range 8 {
		c, err := r.hub.Open(t.Context(), link.GuestHead("nodebb", testSandboxID, 80))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		_ = c.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		if _, err := c.Write(make([]byte, 64<<20)); !errors.Is(err, syscall.ETIMEDOUT) && !isTimeout(err) {
			t.Errorf("write to a stalled reader: %v; want a timeout", err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	for range 100 {
		if _, err := get(ctx, r.hub.NodeClient("nodebb"), ""); err != nil {
			t.Fatal(err)
		}
		if _, err := get(ctx, l.HTTPClient(), ""); err != nil {
			t.Fatal(err)
		}
	}
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.As(err, &timeout) && timeout.Timeout()
}

// TestBulkReconnects closes only the bulk connection. The link must stay up, and the next stream must wait for a new one.
func TestBulkReconnects(t *testing.T) {
	r := newRig(t)
	l, _ := r.link(nodeA, tcpGuest(t, echo))
	for range 5 {
		link.CutBulk(r.hub, nodeA)
		c, err := r.hub.Open(t.Context(), link.GuestHead("nodeaa", testSandboxID, 80))
		if err != nil {
			t.Fatal(err)
		}
		_ = c.Close()
	}
	if len(r.up) != 1 || len(r.down) != 0 || !l.Connected() {
		t.Errorf("%d up and %d down events; want the link to stay up", len(r.up), len(r.down))
	}
}
