package egress

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// keys returns an injection that sets the header Key. The arguments are pairs of a host and a value.
func keys(pairs ...string) types.Injection {
	in := types.Injection{Headers: make(map[string]map[string]string)}
	for pair := range slices.Chunk(pairs, 2) {
		in.Headers[pair[0]] = map[string]string{"key": pair[1]}
	}
	return in
}

// prepare sets the rules for an injection as a server does, and returns its credentials without sending them. rules may be nil.
func (g *guest) prepare(rules *types.EgressRules, in types.Injection) *types.EgressCredentials {
	tb := g.lab.tb
	tb.Helper()
	if g.ca == nil {
		cert, key, err := issuer.NewRoot(time.Now())
		must(tb, err)
		g.ca, err = issuer.ParseCA(cert, key)
		must(tb, err)
	}
	rules = cmp.Or(rules, &types.EgressRules{})
	rules.InjectHosts, rules.Proxied, rules.Revision = slices.Collect(maps.Keys(in.Headers)), in.Proxy.Address != "", rand.Text()
	g.setRules(rules)
	c := &types.EgressCredentials{Injection: in, Revision: rules.Revision, Expires: time.Now().Add(time.Hour)}
	if rules.Injects() {
		var err error
		c.CACert, c.CAKey, err = g.ca.Delegate(rules.InjectHosts, time.Now())
		must(tb, err)
	}
	return c
}

func (g *guest) send(c *types.EgressCredentials) {
	g.lab.tb.Helper()
	must(g.lab.tb, g.lab.node.SetCredentials(g.lab.tb.Context(), g.SandboxID, c))
}

func (g *guest) inject(rules *types.EgressRules, in types.Injection) {
	g.lab.tb.Helper()
	g.send(g.prepare(rules, in))
}

// trust returns a configuration that trusts the lab's servers and the egress CA.
func (g *guest) trust(name string) *tls.Config {
	roots := g.lab.roots.Clone()
	roots.AppendCertsFromPEM([]byte(g.ca.PEM()))
	return &tls.Config{ServerName: name, RootCAs: roots}
}

func (g *guest) https(name string) *tls.Conn {
	return tls.Client(g.mustDial("tcp4", webAddr+":443"), g.trust(name))
}

func (g *guest) httpClient(http2 bool) *http.Client {
	return &http.Client{Transport: &http.Transport{
		ForceAttemptHTTP2: http2, TLSClientConfig: g.trust(""),
		DialContext: func(context.Context, string, string) (net.Conn, error) { return g.dial("tcp4", webAddr+":443") },
	}}
}

// wantStatus sends the head of a request, and returns the response's body.
func wantStatus(tb testing.TB, c net.Conn, head string, want int) string {
	tb.Helper()
	status, body, err := roundTrip(c, head+"\r\n\r\n")
	if status != want {
		tb.Fatalf("%q: %d %s, error %v; want %d", head, status, body, err, want)
	}
	return body
}

const getA = "GET / HTTP/1.1\r\nHost: a.test"

func TestInjection(t *testing.T) {
	for name, rules := range map[string]*types.EgressRules{"by name": only("*.test"), "by address": only(webAddr), "open": nil} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			g := l.guest(nil)
			g.inject(rules, keys("a.test", "1", "*.a.test", "2", "x.a.test", "3", "unverified.test", "4"))
			wantStatus(t, g.https("a.test"), "TRACE / HTTP/1.1\r\nHost: a.test", 200)
			wantStatus(t, g.mustDial("tcp4", webAddr+":80"), getA, 200)
			wantStatus(t, g.https("unverified.test"), "GET / HTTP/1.1\r\nHost: unverified.test", 502)
			wantStatus(t, g.https("a.test"), getA+"\r\nHost: b.test", 400)
			for _, head := range []string{"GET / HTTP/1.1\r\nHost: b.test", "GET https://b.test/ HTTP/1.1\r\nHost: a.test", "CONNECT a.test:443 HTTP/1.1\r\nHost: a.test"} {
				wantStatus(t, g.https("a.test"), head, 421)
			}
			misdirected, err := g.httpClient(true).Do(&http.Request{URL: &url.URL{Scheme: "https", Host: "a.test", Path: "/"}, Host: "b.test"})
			must(t, err)
			if must(t, misdirected.Body.Close()); misdirected.StatusCode != http.StatusMisdirectedRequest || misdirected.ProtoMajor != 2 {
				t.Errorf("another authority: %s %s, want 421 by HTTP/2", misdirected.Proto, misdirected.Status)
			}
			l.wantNotReceived("b.test")
			g.wantName("b.test") // with the server's own certificate
			wantCut(t, "QUIC", g.echo("udp4", webAddr+":443", "quic"))
			l.wantNotReceived("key", "quic")
			g.wantLogged("name=unverified.test", "certificate")

			for name, want := range map[string]string{"a.test": "1", "y.a.test": "2", "x.a.test": "3"} {
				wantStatus(t, g.https(name), "GET / HTTP/1.1\r\nKey: own\r\nConnection: key\r\nHost: "+name, 200)
				l.wantReceived("key [" + want + "] for HTTP/1.1 GET " + name)
			}
			resp, err := g.httpClient(true).Get("https://a.test/redirect")
			must(t, err)
			must(t, resp.Body.Close())
			l.wantReceived("key [1] for HTTP/2.0 GET a.test/redirect", "b.test/redirected")
			l.wantNotReceived("for HTTP/2.0 GET b.test")
		})
	}
}

func TestInjectionGrantsNoAccess(t *testing.T) {
	l := newLab(t)
	g := l.guest(nil)
	g.inject(only("b.test", otherAddr), keys("a.test", "1", "*.test", "2", "*.b.test", "3"))
	wantCut(t, "a denied host", g.https("a.test").Handshake())
	l.wantNotReceived("connect", "query")
	wantStatus(t, g.https("b.test"), "GET / HTTP/1.1\r\nHost: b.test", 200)
	wantStatus(t, tls.Client(g.mustDial("tcp4", otherAddr+":443"), g.trust("x.b.test")), "GET / HTTP/1.1\r\nHost: x.b.test", 200)
	l.wantReceived("key [2]", "key [3]", "x.b.test/ at "+otherAddr)
	l.wantNotReceived("query x.b.test")
	if body := wantStatus(t, g.mustDial("tcp4", otherAddr+":443"), getA, 400); !strings.Contains(body, "HTTPS server") {
		t.Errorf("another protocol on port 443 of an allowed address: %q", body)
	}
}

func TestInjectionIntoStreams(t *testing.T) {
	l := newLab(t)
	g := l.guest(nil)
	g.inject(only("a.test"), keys("a.test", "1"))
	for _, http2 := range []bool{false, true} {
		body, send := io.Pipe()
		go func() { _, _ = fmt.Fprintln(send, "first") }()
		resp, err := g.httpClient(http2).Post("https://a.test/stream", "text/plain", body)
		must(t, err)
		lines := bufio.NewReader(resp.Body)
		first, _ := lines.ReadString('\n') // while the request is open
		must(t, send.Close())
		if _, err := io.ReadAll(lines); err != nil || first != "first\n" || resp.Trailer.Get("Status") != "done" {
			t.Errorf("%s: %q, trailers %v, error %v", resp.Proto, first, resp.Trailer, err)
		}
		must(t, resp.Body.Close())
	}
	resp, err := g.httpClient(true).Get("https://a.test/empty")
	must(t, err)
	if must(t, resp.Body.Close()); resp.ContentLength != 0 {
		t.Error("the headers of an empty response do not end the stream")
	}
	c := g.https("a.test")
	wantStatus(t, c, "GET /upgrade HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket", 101)
	must(t, echo(c, "message"))
	l.wantReceived("[1] for HTTP/1.1 POST a.test/stream", "[1] for HTTP/2.0 POST a.test/stream", "[1] for HTTP/1.1 GET a.test/upgrade")
	g.inject(only("b.test"), keys("a.test", "1"))
	wantCut(t, "a WebSocket after a change", echo(c, "late"))

	g.inject(nil, keys("a.test", "1"))
	c = g.https("a.test")
	wantStatus(t, c, "GET /upgrade HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket", 101)
	g.setRules(nil)
	wantCut(t, "a WebSocket that a removed header has authenticated", echo(c, "late"))
}

func TestCredentialsChange(t *testing.T) {
	l := newLab(t)
	g := l.guest(nil)
	direct, err := g.open(webAddr, "443", "a.test")
	must(t, err)
	outdated := g.prepare(nil, keys("b.test", "outdated"))
	wantCut(t, "a connection from before the rule", echo(direct, "x"))
	relayed := g.https("a.test")
	wantStatus(t, relayed, getA, 200)
	values := g.prepare(nil, keys("a.test", "first-value"))
	wantCut(t, "a connection that is not decrypted", echo(relayed, "x"))
	g.send(values)
	g.send(outdated)
	c := g.https("a.test")
	wantStatus(t, c, getA, 200)

	missing, rotated := *values, *values
	missing.Errors, rotated.Injection = map[string]string{"a.test": "no secret"}, keys("a.test", "second-value")
	g.send(&missing)
	if body := wantStatus(t, c, "GET /missing HTTP/1.1\r\nHost: a.test", 502); body != "cloister: no secret\n" {
		t.Errorf("response %q", body)
	}
	g.send(&rotated)
	wantStatus(t, c, getA, 200)
	l.wantReceived("[first-value]", "[second-value]")
	l.wantNotReceived("/missing")

	// Each process has the values while the other restarts.
	killed := l.filterPID()
	must(t, unix.Kill(killed, unix.SIGKILL))
	eventually(t, func() error { _, err := get(g.https("a.test"), "a.test", "/new-filter"); return err })
	l.stop()
	l.start()
	wantStatus(t, g.https("a.test"), "GET /new-daemon HTTP/1.1\r\nHost: a.test", 200)
	l.wantReceived("[second-value] for HTTP/1.1 GET a.test/new-filter", "[second-value] for HTTP/1.1 GET a.test/new-daemon")
	if out, err := exec.Command("grep", "-rl", "second-value", l.dir).CombinedOutput(); err == nil || len(out) > 0 {
		t.Errorf("files with the value: %s", out)
	}
}

// The base template has no Node, so the host's runs in the guest's namespace. test/e2e covers the other clients.
func TestNodeAcceptsTheCertificate(t *testing.T) {
	l := newLab(t)
	g, ca := l.guest(nil), filepath.Join(t.TempDir(), "ca.pem")
	g.inject(only("a.test"), keys("a.test", "1"))
	must(t, os.WriteFile(ca, []byte(g.ca.PEM()), 0o600))
	cmd := exec.Command("node", "-e", `https.get({host: '`+webAddr+`', headers: {host: 'a.test'}, agent: false}, r => r.resume())`)
	cmd.Env, cmd.Stderr = []string{"NODE_EXTRA_CA_CERTS=" + ca}, t.Output()
	must(t, inNamespace(g.ns, cmd.Run))
	l.wantReceived("key [1]")
}

func TestInjectionAcceptsHTTP10(t *testing.T) {
	g := newLab(t).guest(nil)
	g.inject(only("a.test"), keys("a.test", "1"))
	config := g.trust("a.test")
	config.NextProtos = []string{"http/1.0"}
	if status, _, err := roundTrip(tls.Client(g.mustDial("tcp4", webAddr+":443"), config), "GET / HTTP/1.0\r\nHost: a.test\r\n\r\n"); status != http.StatusOK {
		t.Errorf("status %d, error %v", status, err)
	}
}
