package link

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestCallThatBreaksInItsBodyIsUnavailable rules out an error without a kind, which the API would report as internal.
func TestCallThatBreaksInItsBodyIsUnavailable(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	server.Config.Protocols = protocols(true)
	server.Start()
	defer server.Close()
	calls := newTransport(true, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	})
	resp, err := calls.RoundTrip(httptest.NewRequestWithContext(t.Context(), http.MethodGet, BaseURL+"/call", nil))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	server.CloseClientConnections()
	if _, err := io.ReadAll(resp.Body); !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, errdefs.ErrInterrupted) {
		t.Errorf("read the body: %v", err)
	}
}

func TestOnlyASentCallIsInterrupted(t *testing.T) {
	var server *httptest.Server
	server = httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { server.CloseClientConnections() }))
	server.Config.Protocols = protocols(true)
	server.Start()
	defer server.Close()
	for _, linked := range []bool{true, false} {
		calls := newTransport(true, func(ctx context.Context) (net.Conn, error) {
			if !linked {
				return nil, errdefs.Unavailablef("no link")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
		})
		resp, err := calls.RoundTrip(httptest.NewRequestWithContext(t.Context(), http.MethodPost, BaseURL+"/call", nil))
		if err == nil {
			_ = resp.Body.Close()
		}
		if !errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, errdefs.ErrInterrupted) != linked {
			t.Errorf("with a link: %t: %v", linked, err)
		}
	}
}
