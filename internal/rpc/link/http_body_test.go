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
	if _, err := io.ReadAll(resp.Body); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("read the body: %v", err)
	}
}
