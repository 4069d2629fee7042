package safedial

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestBlockedAddresses(t *testing.T) {
	rules := Rules{Denied: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	for text, refused := range map[string]bool{
		"127.0.0.1": true, "127.9.9.9": true, "::1": true, "0.0.0.0": true, "0.1.2.3": true, "::": true, "169.254.169.254": true, "fe80::1%lo": true,
		"224.0.0.1": true, "10.1.2.3": true, "::ffff:10.1.2.3": true, "::ffff:127.0.0.1": true, "64:ff9b::a01:203": true, "64:ff9b::7f00:1": true, "fd00::1": true,
		"168.63.129.16": true, "100.100.100.200": true, "192.0.0.192": true, "240.0.0.1": true, "64:ff9b::a83f:8110": true,
		"192.0.2.1": false, "192.168.1.1": false, "2001:db8::1": false, "64:ff9b::c000:201": false,
	} {
		if got := rules.Blocks(netip.MustParseAddr(text)); got != refused {
			t.Errorf("%s blocked: %v", text, got)
		}
	}
	if !(Rules{Guests: []netip.Prefix{netip.MustParsePrefix("198.18.0.0/16")}}).Blocks(netip.MustParseAddr("198.18.0.2")) {
		t.Error("a guest address is not blocked")
	}
	if (Rules{}).Blocks(netip.MustParseAddr("fd00::1")) {
		t.Error("private IPv6 addresses are blocked although no range is denied")
	}
}

// get sends a request through a guarded transport.
func get(t *testing.T, rules Rules, proxy func(*http.Request) (*url.URL, error), target string) (string, error) {
	t.Helper()
	transport := &http.Transport{Proxy: proxy}
	rules.Guard(transport, time.Second)
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, target, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return "", err
	}
	return resp.Header.Get("X-Server"), resp.Body.Close()
}

func serve(t *testing.T, name string, handle http.HandlerFunc) *httptest.Server {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Server", name)
		if handle != nil {
			handle(w, r)
		}
	}))
	t.Cleanup(s.Close)
	return s
}

// TestRedirectToBlockedHostFails has an allowed server redirect to a blocked one.
func TestRedirectToBlockedHostFails(t *testing.T) {
	inner := serve(t, "inner", nil)
	outer := serve(t, "outer", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			http.Redirect(w, r, inner.URL, http.StatusTemporaryRedirect)
		}
	})
	rules := Rules{Allowed: []string{outer.Listener.Addr().String()}}
	if name, err := get(t, rules, nil, outer.URL); name != "outer" || err != nil {
		t.Errorf("an allowed host: %q, %v", name, err)
	}
	for _, target := range []string{outer.URL + "/away", inner.URL, strings.Replace(inner.URL, "127.0.0.1", "localhost", 1)} {
		name, err := get(t, rules, nil, target)
		if !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "outbound-hosts") {
			t.Errorf("%s: %q, %v", target, name, err)
		}
	}
	if name, err := get(t, Rules{Allowed: []string{"LOCALHOST"}}, nil, strings.Replace(inner.URL, "127.0.0.1", "localhost", 1)); name != "inner" || err != nil {
		t.Errorf("a host that is allowed by its name: %q, %v", name, err)
	}
}

// TestRulesApplyThroughProxy uses an HTTP proxy on this host, as the environment may configure.
func TestRulesApplyThroughProxy(t *testing.T) {
	proxy := serve(t, "proxy", nil)
	at, err := url.Parse(proxy.URL)
	if err != nil {
		t.Fatal(err)
	}
	by := http.ProxyURL(at)
	if name, err := get(t, Rules{}, by, "http://192.0.2.1/"); name != "proxy" || err != nil {
		t.Errorf("through the proxy: %q, %v", name, err)
	}
	for _, target := range []string{"http://127.0.0.1:1/", "http://localhost/", "http://[::1]/", "http://169.254.77.7/", proxy.URL} {
		if name, err := get(t, Rules{}, by, target); !errors.Is(err, errdefs.ErrDenied) {
			t.Errorf("%s through the proxy: %q, %v", target, name, err)
		}
	}
}

func TestOwnAddresses(t *testing.T) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range all {
		if p := netip.MustParsePrefix(a.String()); !(Rules{}).Blocks(p.Addr()) {
			t.Errorf("host address %s is not blocked", p)
		}
	}
}
