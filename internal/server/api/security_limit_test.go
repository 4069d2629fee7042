package api_test

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// limitTest shows that repeated requests to a route reach a limit.
type limitTest func(t *testing.T, receiver, pattern string)

// limits has a test for every route that creates or uploads something. The limits are listed in docs/reference/limits.md.
var limits = map[string]limitTest{
	"POST /v1/sandboxes":                     reaches("running sandboxes", 10, limitSandboxes),
	"POST /v2/sandboxes":                     reaches("running sandboxes", 10, limitSandboxes),
	"POST /sandboxes":                        reaches("running sandboxes", 10, limitSandboxes),
	"POST /v1/sandboxes/{id}/fork":           reaches("running sandboxes", 10, limitSandboxes),
	"POST /sandboxes/{id}/fork":              reaches("running sandboxes", 10, limitSandboxes),
	"POST /v1/sandboxes/{id}/snapshots":      reaches("limit of 3 snapshots", 3, nil),
	"POST /sandboxes/{id}/snapshots":         reaches("limit of 3 snapshots", 3, nil),
	"POST /v1/templates":                     reaches("limit of 3 templates", 3, nil),
	"POST /v2/templates":                     reaches("limit of 3 templates", 3, nil),
	"POST /v3/templates":                     reaches("limit of 3 templates", 3, nil),
	"POST /v2/templates/{id}/builds/{build}": reaches("its share", 205, registerNextBuild),
	"POST /v1/templates/{id}/push":           reaches("its share", 21, nil),
	"PUT /v1/templates/{id}/tags":            tagsAreLimited,
	"POST /templates/tags":                   tagsAreLimited,
	"PUT /v1/files/{hash}":                   rejects("exceeds the limit of 2 KiB", strings.Repeat("x", 2049)),
	"PUT /uploads/{hash}":                    rejects("exceeds the limit of 2 KiB", strings.Repeat("x", 2049)),
	"POST /v1/volumes":                       reaches("limit of 3 volumes", 3, nil),
	"POST /v1/sandboxes/{id}/mounts":         reaches("limit of 16 mounts", 17, nil),
	"POST /volumes":                          reaches("limit of 3 volumes", 3, nil),
	"PATCH /v1/volumes/{id}":                 reaches("GiB disk", 20, limitDiskTo20GiB),
	"POST /secrets":                          reaches("secret_limit_reached", 3, nil),
	"POST /v1/secrets":                       reaches("limit of 3 secrets", 3, nil),
	"POST /v1/networks":                      reaches("limit of 3 networks", 3, nil),
	"PATCH /v1/networks/{name}":              reaches("the limit is 256", 257, nil),
	"POST /v1/vms":                           reaches("limit of 3 VMs", 3, nil),
	"POST /vms":                              reaches("limit of 3 VMs", 3, nil),
	"POST /v1/vms/{id}/duplicate":            reaches("limit of 3 VMs", 3, nil),
	"PATCH /v1/vms/{id}":                     reaches("GiB disk", 20, limitDiskTo20GiB),
	"POST /v1/vms/{id}/snapshots":            reaches("GiB disk", 300, limitDiskTo20GiB),
	"POST /v1/vms/{id}/credentials":          reaches("200 credentials", 200, nil),
	"POST /v1/vms/{id}/tickets":              reaches("100 unused tickets", 101, nil),
	"POST /v1/images":                        reaches("limit of 3 images", 3, nil),
	"POST /v1/workshops":                     reaches("limit of 3 workshops", 3, nil),
	"PATCH /v1/workshops/{id}":               rejects("must be 1 to 1000", `{"places":1001}`),
	"POST /v1/workshops/{id}/participants":   participantsAreLimited,
	"POST /v1/workshops/{id}/join":           reaches("all 3 seats", 3, nil),
	"POST /v1/keys":                          reaches("limit of 3 API keys", 3, nil),
	"POST /api-keys":                         reaches("limit of 3 API keys", 3, nil),
	"POST /v1/own/keys":                      reaches("limit of 100 API keys", 101, signIn),
	"POST /access-tokens":                    reaches("limit of 100 API keys", 101, signIn),
	"POST /events/webhooks":                  reaches("10 webhooks", 10, nil),
	"POST /v1/webhooks":                      reaches("10 webhooks", 10, nil),
	"POST /v1/sessions":                      sessionsAreLimited,
	"POST /v1/provider/sessions":             sessionsAreLimited,
	"PUT /v1/provider/login":                 sessionsAreLimited,
}

func TestEverythingCreatedHasALimit(t *testing.T) {
	receiver := newReceiver(t)
	for _, pattern := range tenantRoutes(t, creates, uploads) {
		t.Run(pattern, func(t *testing.T) {
			if limits[pattern] == nil {
				t.Fatal("the route has no entry in limits")
			}
			limits[pattern](t, receiver, pattern)
		})
	}
}

func withSmallLimits(cfg *server.Config) {
	cfg.Limits.MaxObjects, cfg.Limits.MaxUpload, cfg.Limits.MaxBuilds = 3, 2048, 2
}

// reaches repeats a request until the response has the text, at most the given number of times. prepare may be nil, and runs before each request.
func reaches(text string, within int, prepare func(*testing.T, *securityCluster, *tenant)) limitTest {
	return func(t *testing.T, receiver, pattern string) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			c := newSecurityCluster(t, receiver, withSmallLimits)
			x := c.newTenant(t, "course")
			for i := range within {
				if prepare != nil {
					prepare(t, c, x)
				}
				switch w := x.send(t, pattern); {
				case i > 0 && strings.Contains(w.Body.String(), text):
					return
				case w.Code >= http.StatusMultipleChoices:
					t.Fatalf("request %d: %d %s", i+1, w.Code, w.Body)
				}
			}
			t.Errorf("%d requests succeeded; want %q", within, text)
		})
	}
}

// rejects sends one request that is too large.
func rejects(text, body string) limitTest {
	return func(t *testing.T, receiver, pattern string) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			x := newSecurityCluster(t, receiver, withSmallLimits).newTenant(t, "course")
			if w := x.send(t, pattern, withBody(strings.NewReader(body))); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), text) {
				t.Errorf("%d %.200s; want %q", w.Code, w.Body, text)
			}
		})
	}
}

func limitSandboxes(_ *testing.T, c *securityCluster, _ *tenant) {
	c.Server.Cluster.Quotas.Set("course", types.Quota{Sandboxes: 10})
}

func limitDiskTo20GiB(_ *testing.T, c *securityCluster, _ *tenant) {
	c.Server.Cluster.Quotas.Set("course", types.Quota{DiskBytes: 20 << 30})
}

func registerNextBuild(t *testing.T, _ *securityCluster, x *tenant) {
	t.Helper()
	x.registerBuild(t)
}

func signIn(t *testing.T, c *securityCluster, x *tenant) {
	t.Helper()
	if x.requests == 0 {
		x.key = signedIn(t, c.Cluster, "ada", "member", "course")
	}
}

func participantsAreLimited(t *testing.T, receiver, pattern string) {
	t.Helper()
	many := make([]client.RosterEntry, 1000)
	for i := range many {
		many[i].Name = strconv.Itoa(i)
	}
	rejects("the limit is 1000", text(t, client.InviteParticipantsRequest{People: many}))(t, receiver, pattern)
	rejects("at most 256 bytes", text(t, client.InviteParticipantsRequest{People: []client.RosterEntry{{Mail: strings.Repeat("x", 257)}}}))(t, receiver, pattern)
}

func tagsAreLimited(t *testing.T, _, pattern string) {
	t.Helper()
	c := servertest.NewCluster(t, nil)
	if _, err := c.Templates.Records.UpdateTemplate(t.Context(), servertest.BaseID, func(base *types.Template) error {
		for i := range 2046 {
			base.Tags[strconv.Itoa(i)] = base.Tags[types.DefaultTag]
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	x := &tenant{caller: &caller{handler: c.Handler(), key: c.Key(t)}, ids: map[string]string{"templates": "base"}, words: map[string]string{"TEMPLATE": "base"}}
	if last, beyond := x.send(t, pattern), x.send(t, pattern); last.Code >= http.StatusMultipleChoices || !strings.Contains(beyond.Body.String(), "2049 tags") {
		t.Errorf("tag 2048: %d; tag 2049: %d %.200s", last.Code, beyond.Code, beyond.Body)
	}
}

// sessionsAreLimited calls the function that every sign-in ends with. Real sign-ins would spend seconds on password hashes.
func sessionsAreLimited(t *testing.T, _, _ string) {
	t.Helper()
	c := servertest.NewCluster(t, nil)
	signedIn(t, c, "ada", "member", "course")
	u, _ := c.Records.User("ada")
	for range 40 {
		if _, _, err := c.APIKeys.StartSession(t.Context(), u.UserRef, types.LoginInfo{}); err != nil {
			t.Fatal(err)
		}
	}
	if all, err := c.APIKeys.Sessions(t.Context(), u.UserRef); err != nil || len(all) != 32 {
		t.Errorf("%d sessions, %v; want 32", len(all), err)
	}
}

// hugeBody is a request body that ends after twice the largest limit.
type hugeBody struct{ read int }

func (b *hugeBody) Read(p []byte) (int, error) {
	if b.read += len(p); b.read > 2*httpio.MaxBuildBody {
		return 0, http.ErrBodyReadAfterClose
	}
	clear(p)
	return len(p), nil
}

func TestRequestBodiesAreLimited(t *testing.T) {
	receiver := newReceiver(t)
	synctest.Test(t, func(t *testing.T) {
		c := newSecurityCluster(t, receiver, nil)
		x := c.newTenant(t, "course").as(signedIn(t, c.Cluster, "ada", "owner", "course"))
		for _, pattern := range tenantRoutes(t, reads, changes, creates) {
			if strings.Contains(pattern, "/volumecontent/") { // passed to the node without buffering
				continue
			}
			body := &hugeBody{}
			if x.send(t, pattern, withBody(body)); body.read > httpio.MaxBuildBody+1 {
				t.Errorf("%s read %d bytes of its body", pattern, body.read)
			}
		}
	})
}

func TestTemplateRecordsOfAProjectAreLimited(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.AddProjects(t, "course")
	builds := []types.Build{{State: types.BuildReady, StartCommand: strings.Repeat("x", 900<<10)}}
	for range 74 { // 65 MiB
		if err := c.Records.CreateTemplate(t.Context(), types.Template{ID: types.NewTemplateID(), Project: "course", Builds: builds}); err != nil {
			t.Fatal(err)
		}
	}
	c.Restart(t, nil)
	for p, want := range map[types.Project]int{"course": http.StatusTooManyRequests, "other": http.StatusAccepted} {
		(&caller{handler: c.Handler(), key: c.KeyIn(t, p, types.KeySandboxes)}).expect(t, want, "POST", "/v3/templates", `{"name":"more"}`)
	}
}
