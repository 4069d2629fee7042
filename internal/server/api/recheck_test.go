package api_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// silentNode accepts each request, and keeps the response open until the request is canceled.
type silentNode struct{}

func (silentNode) RoundTrip(r *http.Request) (*http.Response, error) {
	body, w := io.Pipe()
	context.AfterFunc(r.Context(), func() { _ = w.Close() })
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

// hijackable is a response that can be upgraded to a WebSocket.
type hijackable struct {
	*httptest.ResponseRecorder
	body io.Closer
}

// SetReadDeadline interrupts the request's body if the deadline has passed.
func (h hijackable) SetReadDeadline(at time.Time) error {
	if !at.IsZero() && !at.After(time.Now()) {
		return h.body.Close()
	}
	return nil
}

func (hijackable) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	srv, peer := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, peer) }()
	return srv, bufio.NewReadWriter(bufio.NewReader(srv), bufio.NewWriter(srv)), nil
}

// connect starts a request that stays open. The result reports whether it still is.
func (c *caller) connect(t *testing.T, target string) func() bool {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, http.NoBody)
	if c.key != "" {
		r.Header.Set("Authorization", "Bearer "+c.key)
	}
	return c.open(r)
}

// open is connect for any request. An upload sends no data, and does not end.
func (c *caller) open(r *http.Request) func() bool {
	maps.Copy(r.Header, http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"}, "Sec-Websocket-Key": {"dGhlIHNhbXBsZSBub25jZQ=="}})
	if r.Method != http.MethodGet {
		body, _ := io.Pipe()
		context.AfterFunc(r.Context(), func() { _ = body.Close() })
		r.Body, r.ContentLength = body, -1
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		serveAbortable(c.handler, hijackable{httptest.NewRecorder(), r.Body}, r)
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

func withSilentVM(cfg *server.Config) {
	withVM(cfg)
	cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: silentNode{}}, nil }
}

func (c *caller) ticket(t *testing.T) string {
	t.Helper()
	return decode[client.VMTicket](t, c.ok(t, "POST", "/v1/vms/web/tickets", `{"for":"console"}`)).Path
}

// TestRevocationClosesConnections opens every route that can stay open. After the revocation these close, and no route accepts a new request.
func TestRevocationClosesConnections(t *testing.T) {
	receiver := newReceiver(t)
	for name, revoke := range map[string][3]string{
		"key":     {"DELETE", "/v1/keys/"},
		"session": {"DELETE", "/v1/users/ada/sessions/all"},
		"user":    {"DELETE", "/v1/users/ada"},
		"role":    {"PUT", "/v1/users/ada/role", `{"role":""}`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSecurityCluster(t, receiver, nil)
				admin, x := c.admin, c.newTenant(t, "")
				synctest.Wait()
				holder := admin.with(signedIn(t, c.Cluster, "ada", "member", ""))
				c.KeyIn(t, "other", types.KeyViewer)
				admin.do("PUT", "/v1/users/ada/role", `{"role":"member"}`, client.ProjectHeader, "other") // does not keep connections to "default" open
				if name == "key" {
					var id string
					id, holder = admin.newKey(t, `{"name":"a","role":"sandboxes"}`)
					revoke[1] += id
				}
				x = x.as(holder.key)
				x.fetchTokens(t)
				open := map[string]func() bool{"ticket": admin.with("").connect(t, holder.ticket(t))}
				for _, pattern := range tenantRoutes(t, streams, uploads, forwards) {
					open[pattern] = x.open(x.request(t.Context(), pattern))
				}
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
				for _, pattern := range tenantRoutes(t) {
					if isPublic(pattern) && !strings.Contains(pattern, "/volumecontent/") && pattern != "PUT /uploads/{hash}" {
						continue
					}
					w := x.send(t, pattern, func(r *http.Request) { r.Header.Set(client.ProjectHeader, "default") })
					if w.Code != http.StatusUnauthorized && w.Code != http.StatusForbidden {
						t.Errorf("%s after the revocation: %d %.200s", pattern, w.Code, w.Body)
					}
				}
			})
		})
	}
}

// endlessNode responds with endless data and ignores cancellation, as the node in the server's own process may.
type endlessNode struct{}

func (endlessNode) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(rand.Reader)}, nil
}

// TestRevocationInterruptsDownload revokes a key while the server is blocked in writing to a slow client.
func TestRevocationInterruptsDownload(t *testing.T) {
	t.Parallel()
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: endlessNode{}}, nil }
	})
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	keyID, holder := admin.newKey(t, `{"name":"a","role":"sandboxes"}`)
	volume := decode[struct{ VolumeID, Token string }](t, holder.ok(t, "POST", "/volumes", `{"name":"data"}`))
	returned := make(chan struct{})
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(returned)
		admin.handler.ServeHTTP(w, r)
	}))
	defer srv.Close()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+"/volumecontent/"+volume.VolumeID+"/file?path=/a", http.NoBody)
	req.Header.Set("Authorization", "Bearer "+volume.Token)
	resp, err := srv.Client().Do(req)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatal(resp, err)
	}
	defer func() { _ = resp.Body.Close() }()
	admin.ok(t, "DELETE", "/v1/keys/"+keyID, "")
	select {
	case <-returned:
	case <-time.After(20 * time.Second):
		t.Error("the download continues after its key was revoked")
	}
}

func TestReplacedWorkshopLinkClosesConsole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, withSilentVM)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		ask := client.CreateWorkshopRequest{Name: "course", People: []client.RosterEntry{{Name: "Ada"}}, Deadline: time.Now().Add(time.Hour)}
		id, token := parseWorkshopLink(decode[client.CreatedWorkshop](t, admin.ok(t, "POST", "/v1/workshops", text(t, ask))).Invitations[0].Link)
		vm := decode[client.VM](t, admin.ok(t, "GET", "/v1/vms/web", "")).ID
		_, err := c.Records.UpdateWorkshop(t.Context(), c.Records.Workshops()[0], func(w *types.Workshop) error { w.Participants[0].Machine = vm; return nil })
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

func TestTicketIsRevokedWithItsHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, withSilentVM)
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
