package api_test

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/client"
	"github.com/cloister-dev/cloister/internal/clustertest"
	"github.com/cloister-dev/cloister/internal/controlplane"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// silentNode accepts each request, and keeps the response open until the request is canceled.
type silentNode struct{}

func (silentNode) RoundTrip(r *http.Request) (*http.Response, error) {
	body, w := io.Pipe()
	context.AfterFunc(r.Context(), func() { _ = w.Close() })
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

// hijackable is a response that can be upgraded to a WebSocket.
type hijackable struct{ *httptest.ResponseRecorder }

func (hijackable) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	server, peer := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, peer) }()
	return server, bufio.NewReadWriter(bufio.NewReader(server), bufio.NewWriter(server)), nil
}

// connect starts a request that stays open. The result reports whether it still is.
func (c *caller) connect(t *testing.T, target string) func() bool {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, http.NoBody)
	r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"}, "Sec-Websocket-Key": {"dGhlIHNhbXBsZSBub25jZQ=="}}
	if c.key != "" {
		r.Header.Set("Authorization", "Bearer "+c.key)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.handler.ServeHTTP(hijackable{httptest.NewRecorder()}, r)
	}()
	return func() bool {
		select {
		case <-done:
			return false
		default:
			return true
		}
	}
}

func withSilentVM(cfg *controlplane.Config) {
	cfg.VMs = newOneVM()
	cfg.NodeFiles = func(sandbox.NodeID) (*http.Client, error) { return &http.Client{Transport: silentNode{}}, nil }
}

func (c *caller) ticket(t *testing.T) string {
	t.Helper()
	return decode[client.VMTicket](t, c.ok(t, "POST", "/v1/vms/web/tickets", `{"for":"console"}`)).Path
}

func TestRevocationClosesConnections(t *testing.T) {
	for name, revoke := range map[string][3]string{
		"key":     {"DELETE", "/v1/keys/"},
		"session": {"DELETE", "/v1/users/ada/sessions/all"},
		"user":    {"DELETE", "/v1/users/ada"},
		"role":    {"PUT", "/v1/users/ada/role", `{"role":""}`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := clustertest.NewCluster(t, withSilentVM)
				admin := &caller{handler: c.Handler(), key: c.Key(t)}
				go c.Watch.Run(t.Context())
				synctest.Wait()
				holder := admin.with(signedIn(t, c, "ada", "member", ""))
				c.KeyIn(t, "other", sandbox.KeyViewer)
				admin.do("PUT", "/v1/users/ada/role", `{"role":"member"}`, client.ProjectHeader, "other") // does not keep connections to "default" open
				if name == "key" {
					var id string
					id, holder = admin.newKey(t, `{"name":"a","role":"sandboxes"}`)
					revoke[1] += id
				}
				volume := decode[struct{ VolumeID, Token string }](t, holder.ok(t, "POST", "/volumes", `{"name":"data"}`))
				open := map[string]func() bool{"ticket": admin.with("").connect(t, holder.ticket(t))}
				for _, path := range []string{"/v1/vms/web/console", "/v1/vms/web/screen", "/v1/vms/web/ports/22", "/v1/watch"} {
					open[path] = holder.connect(t, path)
				}
				open["volume"] = admin.with(volume.Token).connect(t, "/volumecontent/"+volume.VolumeID+"/file?path=/a")
				check := func(want bool) {
					<-time.After(5 * time.Second)
					for what, isOpen := range open {
						if isOpen() != want {
							t.Errorf("%s is open: %v; want %v", what, !want, want)
						}
					}
				}
				check(true)
				admin.ok(t, revoke[0], revoke[1], revoke[2])
				check(false)
			})
		})
	}
}

func TestReplacedWorkshopLinkClosesConsole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.NewCluster(t, withSilentVM)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		ask := client.CreateWorkshop{Name: "course", People: []client.Person{{Name: "Ada"}}, Deadline: time.Now().Add(time.Hour)}
		id, token := opens(decode[client.CreatedWorkshop](t, admin.ok(t, "POST", "/v1/workshops", text(t, ask))).Invitations[0].Link)
		vm := decode[client.VM](t, admin.ok(t, "GET", "/v1/vms/web", "")).ID
		_, err := c.Records.UpdateWorkshop(t.Context(), c.Records.Workshops()[0], func(w *sandbox.Workshop) error { w.Participants[0].Machine = vm; return nil })
		if err != nil {
			t.Fatal(err)
		}
		isOpen := admin.with(token).connect(t, "/v1/vms/"+vm+"/console")
		<-time.After(5 * time.Second)
		before := isOpen()
		admin.ok(t, "POST", "/v1/workshops/"+id+"/participants/1/link", "")
		<-time.After(5 * time.Second)
		if after := isOpen(); !before || after {
			t.Errorf("the console is open: %v before the link was replaced, %v after", before, after)
		}
	})
}

func TestTicketEndsWithItsHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.NewCluster(t, withSilentVM)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		id, key := admin.newKey(t, `{"name":"a","role":"sandboxes"}`)
		credential := admin.with(decode[client.CreatedVMCredential](t, admin.ok(t, "POST", "/v1/vms/web/credentials", `{"name":"ada"}`)).Secret)
		for revoke, holder := range map[string]*caller{"/v1/keys/" + id: key, "/v1/vms/web/credentials/ada": credential} {
			path := holder.ticket(t)
			admin.ok(t, "DELETE", revoke, "")
			admin.with("").expect(t, http.StatusUnauthorized, "GET", path, "")
		}
	})
}
