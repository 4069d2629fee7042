package daemon

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestAPIByName(t *testing.T) {
	answer := func(status int) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
	}
	const api, traffic = http.StatusCreated, http.StatusAccepted
	for _, c := range []struct {
		domain, host string
		want         int
	}{
		{"sbx.test", "api.sbx.test", api},
		{"sbx.test", "api.sbx.test:8443", api},
		{"sbx.test:8443", "API.sbx.test.:8443", api},
		{"sbx.test", "49983-ixyz.sbx.test", traffic},
		{"sbx.test", "api.sbx.test.evil.test", traffic},
		{"sbx.test", "api.other.test", traffic},
		{"sbx.test", "sbx.test", traffic},
		{"sbx.test", "", traffic},
		{"sbx.test", "[::1]:8443", traffic},
		{"", "api.sbx.test", traffic},
		{"", "api.", traffic},
	} {
		r := httptest.NewRequest(http.MethodGet, "/health", nil)
		r.Host = c.host
		w := httptest.NewRecorder()
		apiByName(c.domain, answer(api), answer(traffic)).ServeHTTP(w, r)
		if w.Code != c.want {
			t.Errorf("domain %q, host %q: %d, want %d", c.domain, c.host, w.Code, c.want)
		}
	}
}

// TestLoopbackListensOnBothAddresses covers clients that resolve names under localhost to either loopback address.
func TestLoopbackListensOnBothAddresses(t *testing.T) {
	d := newListeners(t.TempDir(), nil, slog.New(slog.DiscardHandler))
	l, err := d.listenPublic(t.Context(), "api-addr", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f := newEndpoint("api-addr", l, http.NotFoundHandler())
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- f.run(ctx, time.Second) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	_, port, err := net.SplitHostPort(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range []string{"127.0.0.1", "::1"} {
		if probe, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", net.JoinHostPort(host, "0")); err != nil {
			t.Logf("no %s here: %v", host, err)
			continue
		} else if err := probe.Close(); err != nil {
			t.Fatal(err)
		}
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", net.JoinHostPort(host, port))
		if err != nil {
			t.Errorf("%s: %v", host, err)
			continue
		}
		_ = conn.Close()
	}
}
