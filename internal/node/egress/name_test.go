package egress

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestRulesByName(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("A.test.", "*.b.test"))
	for _, name := range []string{"x.a.test", "xa.test", "b.test", "xb.test", "a.test.c.test", "a.test\x00.c.test", "c.test\x00.b.test", "c.test/.b.test", "c.test%2f.b.test"} {
		_, err := g.fetch(webAddr, "443", name)
		wantCut(t, fmt.Sprintf("%q by TLS", name), err)
		if _, err := g.fetch(webAddr, "80", name); err == nil {
			t.Errorf("%q is allowed by HTTP", name)
		}
	}
	g.wantNoName(webAddr) // no SNI, and an address as the Host
	l.wantNotReceived("connect", "query")
	for _, name := range []string{"a.test", "A.TEST", "a.test.", "x.b.test"} {
		g.wantName(name)
	}
	if at, err := g.fetch(webAddr, "80", "deep.x.b.test:80"); err != nil {
		t.Errorf("a name two levels below a wildcard: %q, %v", at, err)
	}
	g.wantLogged("denied tls", "name=xa.test "+webAddr+":443", "rule=0.0.0.0/0")
	g.wantLogged("denied http", "name=b.test "+webAddr+":80")
	g.wantLogged("allowed tls", "name=x.b.test "+webAddr+":443", "rule=*.b.test", "closed=false")
	if e := g.wantLogged("allowed http", "name=a.test", "rule=A.test.", "closed=true"); e.SentBytes == 0 || e.ReceivedBytes == 0 {
		t.Errorf("a closed connection has no byte counts: %+v", e)
	}

	// Another sandbox has its own rules. Without SNI, its allowed address decides.
	other := l.guest(only("b.test", otherAddr))
	other.wantNoName("a.test")
	other.wantName("b.test")
	if err := tls.Client(other.mustDial("tcp", otherAddr+":443"), &tls.Config{InsecureSkipVerify: true}).Handshake(); err != nil {
		t.Errorf("TLS without SNI to an allowed address: %v", err)
	}
}

func TestAllowedNameAtForeignAddress(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test"))
	for _, port := range webPorts {
		if at, err := g.fetch(otherAddr, port, "a.test"); at != webAddr+":"+port {
			t.Errorf("port %s: response from %q, error %v; want the name's own address", port, at, err)
		}
	}
	l.wantNotReceived(otherAddr)
}

func TestNameThatLeadsToBlockedAddress(t *testing.T) {
	l := newLab(t)
	g, neighbor := l.guest(only("*")), l.guest(nil)
	go l.echoStreams(l.listen(neighbor.ns, ":80"))
	go l.echoStreams(l.listen(neighbor.ns, ":443"))
	for i, records := range [][]string{
		{"A " + hostAddr},
		{"A 127.0.0.1"},
		{"A 0.0.0.0"},
		{"A " + privateAddr},
		{"A " + linkLocalAddr},
		{"A " + neighbor.GuestAddr.String()},
		{"A " + g.Gateway.String()},
		{"CNAME inside.test.", "A " + hostAddr},
		{"AAAA ::ffff:" + hostAddr, "AAAA 64:ff9b::" + hostAddr},
	} {
		name := fmt.Sprintf("case%d.a.test", i)
		l.setRecords(name, records...)
		g.wantNoName(name)
	}
	l.wantNotReceived("connect")
	g.wantLogged("denied tls", "name=case0.a.test "+hostAddr, "blocked range")

	l.setRecords("a.test", "A "+privateAddr, "A "+webAddr)
	g.wantName("a.test")
	l.setRecords("a.test", "A "+hostAddr) // rebinding
	g.wantNoName("a.test")
	l.wantNotReceived("connect "+hostAddr, "connect "+privateAddr)
}

func TestEachHTTPRequestIsChecked(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test", "x.a.test"))
	const allowed = "GET /first HTTP/1.1\r\nHost: a.test\r\n\r\n"
	for name, request := range map[string]string{
		"another Host":        "GET /denied HTTP/1.1\r\nHost: b.test\r\n\r\n",
		"absolute URL":        "GET http://b.test/denied HTTP/1.1\r\nHost: a.test\r\n\r\n",
		"two Hosts":           "GET /denied HTTP/1.1\r\nHost: a.test\r\nHost: b.test\r\n\r\n",
		"no Host":             "GET /denied HTTP/1.0\r\n\r\n",
		"CONNECT":             "CONNECT a.test:80 HTTP/1.1\r\nHost: a.test\r\n\r\n",
		"HTTP/2":              "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
		"another protocol":    "SSH-2.0-denied\r\n\r\n",
		"conflicting lengths": "POST /denied HTTP/1.1\r\nHost: a.test\r\nContent-Length: 0\r\nContent-Length: 40\r\n\r\n",
	} {
		c := g.mustDial("tcp", webAddr+":80")
		if status, _, err := roundTrip(c, allowed); status != http.StatusOK {
			t.Fatalf("%s: the first request: status %d, error %v", name, status, err)
		}
		if status, _, err := roundTrip(c, request); err == nil && status != http.StatusBadRequest {
			t.Errorf("%s: status %d", name, status)
		}
	}
	// An upgrade that the server ignores does not end the checks, and one to HTTP/2 is not passed on.
	c := g.mustDial("tcp", webAddr+":80")
	for protocol, passed := range map[string]bool{"websocket": true, "h2c": false} {
		_, headers, err := roundTrip(c, "GET /headers HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: "+protocol+"\r\n\r\n")
		if err != nil || strings.Contains(headers, protocol) != passed {
			t.Errorf("upgrade to %s: the server has received %q, error %v", protocol, headers, err)
		}
	}
	l.setRecords("x.a.test", "A "+otherAddr)
	if at, err := get(c, "x.a.test", "/"); at != otherAddr+":80" {
		t.Errorf("a second allowed name on one connection: response from %q, error %v", at, err)
	}
	_, err := get(c, "b.test", "/denied")
	wantCut(t, "a request after an ignored upgrade", err)
	g.wantName("a.test")
	l.wantNotReceived("denied", "b.test", "CONNECT", "PRI")
}

func TestHTTPIsPassedOnUnchanged(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test"))
	c := g.mustDial("tcp", webAddr+":80")
	_, err := io.WriteString(c, "GET /headers?a=1;b=%zz HTTP/1.1\r\nHost: a.test\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n")
	must(t, err)
	must(t, c.(interface{ CloseWrite() error }).CloseWrite()) //nolint:errcheck // it is TCP
	if _, headers, err := roundTrip(nopWriter{c}, ""); headers != "X-Forwarded-For: 192.0.2.1\r\n" {
		t.Errorf("after a half-close, the server has received the headers %q, error %v", headers, err)
	}
	l.wantReceived("GET a.test/headers?a=1;b=%zz")
}

func TestPathIsPassedOnUnchanged(t *testing.T) {
	l := newLab(t)
	g := l.guest(nil)
	g.inject(only("a.test"), keys("a.test", "1"))
	for _, path := range []string{"/a%2Fb|c", "/a%2fb/{x}?y=%2F|", "/%2e%2e%2Fb^", "/%2F\u00e4", "/a|b", "//b.test/%2F"} {
		wantStatus(t, g.mustDial("tcp", webAddr+":80"), "GET "+path+" HTTP/1.1\r\nHost: a.test", 200)
		wantStatus(t, g.https("a.test"), "GET "+path+" HTTP/1.1\r\nHost: a.test", 200)
		l.wantReceived("a.test"+path+" at "+webAddr+":80", "HTTP/1.1 GET a.test"+path+" at "+webAddr+":443")
	}
	wantStatus(t, g.https("a.test"), "GET //b.test/%2F| HTTP/1.1\r\nHost: a.test", 200)
	l.wantReceived("GET a.test//b.test/%2F%7C at")
	for sent, want := range map[string]string{"/a%2Fb|c": "/a%2Fb|c", "/a%2F b": "/a%2F%20b"} {
		resp, err := g.httpClient(true).Do(&http.Request{URL: &url.URL{Scheme: "https", Host: "a.test", Opaque: sent}})
		must(t, err)
		must(t, resp.Body.Close())
		l.wantReceived("HTTP/2.0 GET a.test" + want + " at")
	}
}

type nopWriter struct{ net.Conn }

func (nopWriter) Write(p []byte) (int, error) { return len(p), nil }

// upgrade returns a connection on which the web server echoes everything, as with a WebSocket.
func (g *guest) upgrade(port, name string) net.Conn {
	tb := g.lab.tb
	tb.Helper()
	c, err := g.open(webAddr, port, name)
	must(tb, err)
	if status, _, err := roundTrip(c, "GET /upgrade HTTP/1.1\r\nHost: "+name+"\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"); status != http.StatusSwitchingProtocols {
		tb.Fatalf("upgrade on port %s: status %d, error %v", port, status, err)
	}
	must(tb, echo(c, "upgraded"))
	return c
}

func TestStreams(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test"))
	transport := &http.Transport{
		ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{RootCAs: l.roots},
		DialContext: func(_ context.Context, network, address string) (net.Conn, error) {
			return g.dial(network, strings.Replace(address, "a.test", webAddr, 1))
		},
	}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport}
	for _, base := range []string{"http://a.test", "https://a.test"} {
		body, send := io.Pipe()
		go func() { _, _ = fmt.Fprintln(send, "one") }()
		resp, err := client.Post(base+"/stream", "text/plain", body)
		must(t, err)
		lines := bufio.NewReader(resp.Body)
		first, err := lines.ReadString('\n') // before the request has ended
		must(t, err)
		_, _ = fmt.Fprintln(send, "two")
		must(t, send.Close())
		rest, err := io.ReadAll(lines)
		if got := first + string(rest) + resp.Trailer.Get("Status"); err != nil || got != "one\ntwo\ndone" {
			t.Errorf("%s: stream %q, error %v", base, got, err)
		}
		must(t, resp.Body.Close())

		resp, err = client.Get(base + "/bytes?5000000")
		must(t, err)
		if n, err := io.Copy(io.Discard, resp.Body); n != 5_000_000 || err != nil {
			t.Errorf("%s: %d bytes, error %v", base, n, err)
		}
		must(t, resp.Body.Close())
	}
	l.wantReceived("HTTP/2.0 POST", "HTTP/1.1 POST")

	for _, port := range webPorts {
		c := g.upgrade(port, "a.test")
		raw := c
		if secure, ok := c.(*tls.Conn); ok {
			raw = secure.NetConn()
		}
		must(t, raw.(interface{ CloseWrite() error }).CloseWrite()) //nolint:errcheck // it is TCP
		if last, err := io.ReadAll(c); string(last) != "bye" {
			t.Errorf("port %s: %q after a half-close, error %v", port, last, err)
		}
	}
}

// splitHello sends the first TLS record as records of a few bytes, each in its own segment.
type splitHello struct {
	net.Conn
	done bool
}

func (c *splitHello) Write(p []byte) (int, error) {
	if c.done {
		return c.Conn.Write(p)
	}
	c.done = true
	for rest := p[5:]; len(rest) > 0; {
		n := min(7, len(rest))
		if _, err := c.Conn.Write(append([]byte{p[0], p[1], p[2], 0, byte(n)}, rest[:n]...)); err != nil {
			return 0, err
		}
		rest = rest[n:]
	}
	return len(p), nil
}

func TestSplitClientHello(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test"))
	handshake := func(name string) error {
		return tls.Client(&splitHello{Conn: g.mustDial("tcp", webAddr+":443")}, &tls.Config{ServerName: name, RootCAs: l.roots}).Handshake()
	}
	wantCut(t, "a denied name", handshake("b.test"))
	wantCut(t, "not TLS", echo(g.mustDial("tcp", webAddr+":443"), "GET / HTTP/1.1\r\nHost: a.test\r\n\r"))
	l.wantNotReceived("connect")
	must(t, handshake("a.test"))
}

func TestFloodStarvesNoOtherSandbox(t *testing.T) {
	l := newLab(t)
	flooding, other := l.guest(only("a.test")), l.guest(only("a.test"))
	const limit = 1024
	var stalled []net.Conn
	for range limit {
		stalled = append(stalled, flooding.mustDial("tcp", webAddr+":443"))
	}
	_, err := flooding.fetch(webAddr, "443", "a.test")
	wantCut(t, "a connection beyond the limit", err)
	flooding.wantLogged("denied tls", "limit of 1024 connections")
	other.wantName("a.test")
	must(t, stalled[0].Close())
	eventually(t, func() error { _, err := flooding.fetch(webAddr, "443", "a.test"); return err })
}

func TestFailedAddressIsTriedLast(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test"))
	l.setRecords("a.test", "A "+otherAddr, "A "+webAddr)
	outage := &netlink.Route{Dst: netlink.NewIPNet(net.ParseIP(otherAddr)), Type: unix.RTN_UNREACHABLE}
	must(t, netlink.RouteAdd(outage))
	g.wantName("a.test")
	must(t, netlink.RouteDel(outage))
	g.wantName("a.test")
	l.setRecords("a.test", "A "+otherAddr)
	if at, err := g.fetch(webAddr, "80", "a.test"); at != otherAddr+":80" {
		t.Errorf("without another address: response from %q, error %v", at, err)
	}
}
