package client_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

// TestLocalhostSubdomainsUseLoopback connects through a subdomain of localhost to a server on each loopback address, with HTTP_PROXY
// set.
func TestLocalhostSubdomainsUseLoopback(t *testing.T) {
	t.Setenv("HTTP_PROXY", "http://192.0.2.1:1")
	for _, host := range []string{"127.0.0.1", "::1"} {
		l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", net.JoinHostPort(host, "0"))
		if err != nil && host == "::1" {
			t.Logf("no IPv6 here: %v", err)
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("{}")) }))
		srv.Listener = l
		srv.Start()
		defer srv.Close()
		_, port, err := net.SplitHostPort(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		c := client.New("http://api.cloister.localhost:"+port, "k")
		defer c.Close()
		if _, err := c.GetStatus(t.Context()); err != nil {
			t.Errorf("%s: %v", host, err)
		}
	}
}
