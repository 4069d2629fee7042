package mirror

import (
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// serve returns the address of a server whose only guest is 127.0.0.1.
func serve(t *testing.T, policy *atomic.Pointer[guestnet.Policy]) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	policies := func(guest netip.Addr) guestnet.Policy {
		if guest.String() != "127.0.0.1" {
			t.Errorf("got a request from %s", guest)
		}
		return *policy.Load()
	}
	done := make(chan error)
	go func() {
		done <- Serve(t.Context(), l, policies, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	}()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

func TestOutboundRulesHold(t *testing.T) {
	var policy atomic.Pointer[guestnet.Policy]
	address := serve(t, &policy)
	only := func(names ...string) *types.EgressRules {
		return &types.EgressRules{Allow: names, Deny: []string{types.AllTraffic}}
	}
	for name, c := range map[string]struct {
		policy guestnet.Policy
		want   int
	}{
		"internet":      {guestnet.Policy{AllowInternet: true}, http.StatusOK},
		"no internet":   {guestnet.Policy{}, http.StatusForbidden},
		"Docker Hub":    {guestnet.Policy{Rules: only("*.docker.io")}, http.StatusOK},
		"another name":  {guestnet.Policy{AllowInternet: true, Rules: only("pypi.org")}, http.StatusForbidden},
		"only a secret": {guestnet.Policy{Rules: &types.EgressRules{InjectHosts: []string{"example.org"}}}, http.StatusOK},
		"denied range":  {guestnet.Policy{Rules: &types.EgressRules{Deny: []string{"192.0.2.0/24"}}}, http.StatusForbidden},
		"egress proxy":  {guestnet.Policy{Rules: &types.EgressRules{Proxied: true}}, http.StatusForbidden},
	} {
		policy.Store(&c.policy)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/v2/", http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := (&http.Client{Timeout: time.Minute}).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if err := resp.Body.Close(); err != nil || resp.StatusCode != c.want {
			t.Errorf("%s: got %s, %v; want %d", name, resp.Status, err, c.want)
		}
	}
}

func TestConnectionsAreLimited(t *testing.T) {
	var policy atomic.Pointer[guestnet.Policy]
	policy.Store(&guestnet.Policy{AllowInternet: true})
	address := serve(t, &policy)
	for i := range maxConnections + 1 {
		c, err := new(net.Dialer).DialContext(t.Context(), "tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		_, _ = io.WriteString(c, "GET /v2/ HTTP/1.1\r\nHost: mirror\r\n\r\n") // the last one may be closed already
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		if _, err := c.Read(make([]byte, 1)); (err == nil) != (i < maxConnections) {
			t.Fatalf("connection %d: %v", i+1, err)
		}
	}
}
