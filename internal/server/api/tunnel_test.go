package api_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestTunnelGuards(t *testing.T) {
	receiver := newReceiver(t)
	synctest.Test(t, func(t *testing.T) {
		c := newSecurityCluster(t, receiver, nil)
		x := c.newTenant(t, "course")
		box := "/v1/sandboxes/" + x.ids["sandboxes"]
		want := func(key, path string, status int, text string) {
			t.Helper()
			if w := x.with(key).do("GET", path, "", "Upgrade", "websocket"); w.Code != status || !strings.Contains(w.Body.String(), text) {
				t.Errorf("%s: %d %s; want %d %q", path, w.Code, w.Body, status, text)
			}
		}
		for _, port := range types.PrivilegedPorts() {
			want(x.key, fmt.Sprintf("%s/ports/%d", box, port), http.StatusBadRequest, "only through the proxy")
			want(x.key, fmt.Sprintf("%s/ports/%d", box, int(port)+1<<16), http.StatusBadRequest, "1 to 65535")
		}
		viewer, stranger := c.KeyIn(t, "course", types.KeyViewer), c.KeyIn(t, "other", types.KeySandboxes)
		for _, route := range []string{"/ssh", "/ports/22"} {
			want(viewer, box+route, http.StatusForbidden, "")
			want(stranger, box+route, http.StatusNotFound, "")
			want(x.key, "/v1/sandboxes/"+x.ids["vms"]+route, http.StatusBadRequest, "is a VM")
		}
	})
}

// testTunnel has both ends of a connection to a sandbox's port.
type testTunnel struct {
	client   *client.SandboxConn
	guest    *net.TCPConn
	revoke   func()
	returned chan struct{} // closed when the handler has returned
}

func newTestTunnel(t *testing.T) testTunnel {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.DialGuest = func(context.Context, types.NodeID, types.SandboxID, uint16) (net.Conn, error) {
			return net.Dial("tcp", ln.Addr().String())
		}
	})
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	keyID, holder := admin.newKey(t, `{"name":"a","role":"sandboxes"}`)
	box := decode[client.Sandbox](t, holder.ok(t, "POST", "/v1/sandboxes", `{}`))
	x := testTunnel{revoke: func() { admin.ok(t, "DELETE", "/v1/keys/"+keyID, "") }, returned: make(chan struct{})}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(x.returned)
		admin.handler.ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	if x.client, err = client.New(srv.URL, holder.key).DialSandbox(t.Context(), box.ID, 80); err == nil {
		x.guest, err = ln.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = x.guest.Close(); <-x.returned })
	return x
}

func TestTunnelAcceptsInputAfterItsOutputEnds(t *testing.T) {
	x := newTestTunnel(t)
	_ = x.guest.CloseWrite()
	if _, err := io.ReadAll(x.client); err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(x.client, "late")
	_ = x.client.CloseWrite()
	if got, err := io.ReadAll(x.guest); err != nil || string(got) != "late" {
		t.Errorf("the sandbox got %q, %v", got, err)
	}
}

func TestTunnelReportsAReset(t *testing.T) {
	x := newTestTunnel(t)
	_ = x.guest.SetLinger(0)
	_ = x.guest.Close()
	if _, err := io.ReadAll(x.client); err == nil {
		t.Error("a reset looked like the end of the data")
	}
}

// TestRevocationClosesABlockedTunnel writes at both ends, and reads at neither. Only the kernel's buffers may fill.
func TestRevocationClosesABlockedTunnel(t *testing.T) {
	t.Parallel()
	x := newTestTunnel(t)
	const mebibytes = 256
	results := make(chan error, 2)
	for _, w := range []io.Writer{x.client, x.guest} {
		go func() {
			var err error
			for i, chunk := 0, make([]byte, 1<<20); i < mebibytes && err == nil; i++ {
				_, err = w.Write(chunk)
			}
			results <- err
		}()
	}
	x.revoke()
	<-x.returned
	if first, second := <-results, <-results; first == nil || second == nil {
		t.Errorf("the server accepted %d MiB that nobody read", mebibytes)
	}
}
