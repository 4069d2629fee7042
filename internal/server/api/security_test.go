package api_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api"
)

// effect is what a route does, as far as the security tests are concerned:
//
//   - TestGuardsHoldOnEveryRoute and TestTwinRoutesNeedTheSamePermissions: no second route gets around a guard.
//   - TestRevocationClosesConnections: access ends with its key, session, user or role.
//   - TestTenantCannotInfluenceAnother: names, caches and images are private to a project.
//   - TestEverythingCreatedHasALimit and TestRequestBodiesAreLimited: nothing grows without a limit.
type effect int

const (
	// reads changes nothing, and returns without waiting for the caller.
	reads effect = iota + 1
	// streams stays open for as long as the caller wants.
	streams
	// changes alters or deletes an object, and stores nothing more.
	changes
	// creates adds an object or makes one larger. It needs an entry in limits.
	creates
	// uploads stores its body on the server. It needs an entry in limits.
	uploads
	// forwards writes its body into a sandbox or a volume, whose size limits it.
	forwards
)

// effects classifies every route that a tenant or an anonymous client can call. The others are for cluster operators.
var effects = map[effect][]string{
	reads: {
		"GET /healthz", "GET /readyz", "GET /health", "GET /welcome", "GET /console", "GET /console/{page...}", "GET /v1/provider", "GET /e2b/api/cli", "POST /e2b/token",
		"GET /v1/openapi.json", "GET /v1/events", "GET /v1/projects/{name}", "GET /v1/usage", "GET /v1/status", "GET /v1/audit", "GET /v1/whoami", "GET /v1/own/access",
		"GET /v1/sandboxes", "GET /v1/sandboxes/{id}", "GET /v1/sandboxes/{id}/logs", "GET /v1/sandboxes/{id}/egress/log", "GET /v1/sandboxes/{id}/metrics", "GET /v1/sandboxes/{id}/ports", "GET /v1/sandboxes/{id}/entries",
		"GET /v2/sandboxes", "GET /sandboxes", "GET /sandboxes/metrics", "GET /sandboxes/{id}", "GET /sandboxes/{id}/metrics", "GET /sandboxes/{id}/logs", "GET /v2/sandboxes/{id}/logs",
		"GET /v1/vms", "GET /v1/vms/{id}", "GET /v1/vms/{id}/screenshot", "GET /v1/vms/{id}/credentials", "GET /vms/{id}", "GET /v1/images", "GET /v1/images/{id}",
		"GET /v1/workshops", "GET /v1/workshops/{id}", "GET /v1/workshops/{id}/screens", "GET /v1/workshops/{id}/place", "POST /v1/workshops/roster",
		"GET /vms", "GET /v1/vms/{id}/metrics", "GET /v1/image-catalog", "POST /v1/workshops/roster/report", "POST /v1/workshops/capacity", "POST /v1/workshops/{id}/preview",
		"GET /v1/images/{id}/export", "GET /v1/workshops/{id}/place/work", "GET /v1/workshops/{id}/place/handout", // downloads that the tenant of these tests cannot keep open
		"GET /v1/volumes", "GET /v1/volumes/{id}", "GET /volumes", "GET /volumes/{id}", "GET /volumecontent/{id}/dir", "GET /volumecontent/{id}/path", "GET /v1/storage-classes",
		"GET /v1/networks", "GET /v1/networks/{name}", "GET /v1/snapshots", "GET /snapshots",
		"GET /v1/builtin-templates", "GET /v1/templates", "GET /v1/templates/{id}", "POST /v1/templates/plan", "POST /v1/templates/pull", "GET /v1/builds/{id}", "GET /v1/files/{hash}",
		"GET /templates", "GET /v2/templates", "GET /v2/templates/{id}", "GET /templates/{id}", "GET /templates/{id}/{part}", "GET /templates/{id}/files/{hash}",
		"GET /templates/{id}/builds/{build}/status", "GET /templates/{id}/builds/{build}/logs", "GET /teams", "GET /teams/{id}/metrics", "GET /teams/{id}/metrics/max",
		"GET /v1/keys", "GET /v1/keys/{id}", "GET /api-keys", "GET /v1/own/keys", "GET /v1/sessions", "GET /v1/users", "GET /v1/users/{name}", "GET /v1/users/{name}/access",
		"GET /v1/webhooks", "GET /v1/webhooks/{id}", "GET /v1/webhooks/{id}/deliveries",
		"GET /secrets", "GET /secrets/{id}", "GET /v1/secrets", "GET /v1/secrets/{id}", "GET /.well-known/openid-configuration", "GET /.well-known/jwks.json",
		"GET /events/sandboxes", "GET /events/sandboxes/{id}", "GET /events/webhooks", "GET /events/webhooks/{id}",
		"GET /events/webhooks/{id}/deliveries", "GET /events/webhooks/{id}/stats",
		"POST /templates", // not implemented
		"GET /v1/sandboxes/{id}/record", "GET /unstable/sandboxes/{id}/record", "GET /v1/report", "GET /v1/report/records", "GET /v1/report/csv",
		"GET /default-templates", "GET /unstable/teams/{id}/limits", "GET /unstable/teams/{id}/status",
		"GET /templates/{id}/tags/count", "GET /templates/{id}/tags/exists", "GET /templates/{id}/tags/groups", "GET /templates/{id}/tags/{tag}/assignments",
	},
	streams: {
		"GET /v1/watch", "GET /v1/sandboxes/{id}/terminal", "GET /v1/sandboxes/{id}/screen", "GET /v1/sandboxes/{id}/files", "GET /v1/workshops/{id}/participants/{participant}/terminal",
		"GET /v1/vms/{id}/console", "GET /v1/vms/{id}/screen", "GET /v1/vms/{id}/ports/{port}", "GET /volumecontent/{id}/file", "GET /volumecontent/{id}/tree",
		"GET /v1/vms/{id}/export", "GET /v1/workshops/{id}/work", "PUT /v1/workshops/{id}/work",
		"GET /v1/sandboxes/{id}/ports/{port}", "GET /v1/sandboxes/{id}/ssh",
	},
	changes: {
		"POST /v1/sandboxes/{id}/timeout", "POST /v1/sandboxes/{id}/pause", "POST /v1/sandboxes/{id}/resume", "POST /v1/sandboxes/{id}/rollback", "PUT /v1/sandboxes/{id}/resources",
		"POST /v1/sandboxes/{id}/recover", "POST /v1/sandboxes/{id}/restart", "POST /v1/sandboxes/{id}/rotate-token", "DELETE /v1/sandboxes/{id}/files", "DELETE /v1/sandboxes/{id}/mounts", "DELETE /v1/sandboxes/{id}",
		"POST /v2/sandboxes/{id}/connect", "POST /sandboxes/{id}/connect", "POST /sandboxes/{id}/timeout", "POST /sandboxes/{id}/refreshes", "POST /sandboxes/{id}/pause", "POST /sandboxes/{id}/resume", "DELETE /sandboxes/{id}",
		"PUT /v1/sandboxes/{id}/egress", "PUT /sandboxes/{id}/network", "PUT /sandboxes/{id}/disk", "PUT /sandboxes/{id}/paused-retention", "POST /secrets/{id}", "DELETE /secrets/{id}", "PUT /v1/secrets/{id}", "DELETE /v1/secrets/{id}",
		"PATCH /v1/templates/{id}", "DELETE /v1/templates/{id}/tags/{tag}", "DELETE /v1/templates/{id}", "DELETE /v1/builds/{id}", "DELETE /v1/snapshots/{id}",
		"PATCH /templates/{id}", "PATCH /v2/templates/{id}", "DELETE /templates/tags", "DELETE /templates/{id}",
		"POST /v1/volumes/{id}/recover", "POST /v1/volumes/{id}/rotate-token", "DELETE /v1/volumes/{id}", "DELETE /volumes/{id}", "PATCH /volumecontent/{id}/path", "DELETE /volumecontent/{id}/path",
		"POST /v1/networks/{name}/exposure", "DELETE /v1/networks/{name}",
		"POST /v1/vms/{id}/password", "POST /v1/vms/{id}/rotate-token", "POST /v1/workshops/{id}/place/restart",
		"POST /v1/vms/{id}/actions/{action}", "POST /v1/vms/{id}/snapshots/{name}/rollback", "DELETE /v1/vms/{id}/snapshots/{name}", "DELETE /v1/vms/{id}/credentials/{name}", "DELETE /v1/vms/{id}",
		"POST /vms/{id}/start", "POST /vms/{id}/stop", "DELETE /vms/{id}", "DELETE /v1/images/{id}",
		"POST /v1/workshops/{id}/link", "POST /v1/workshops/{id}/participants/{participant}/link", "POST /v1/workshops/{id}/participants/{participant}/reset", "POST /v1/workshops/{id}/place/reset",
		"DELETE /v1/workshops/{id}/participants/{participant}", "DELETE /v1/workshops/{id}", "DELETE /v1/workshops/{id}/work",
		"DELETE /v1/keys/{id}", "PATCH /api-keys/{id}", "DELETE /api-keys/{id}", "DELETE /v1/own/keys/{id}", "DELETE /access-tokens/{id}",
		"PUT /v1/users/{name}/role", "PUT /v1/users/{name}/grants/{grant}", "DELETE /v1/users/{name}/grants/{grant}",
		"PATCH /v1/webhooks/{id}", "DELETE /v1/webhooks/{id}", "POST /v1/webhooks/{id}/test", "POST /v1/webhooks/{id}/deliveries/{delivery}",
		"PATCH /sandboxes/{id}", "PATCH /v1/sandboxes/{id}", "PATCH /v1/sandboxes/{id}/egress", "PUT /v1/vms/{id}/egress", "PATCH /events/webhooks/{id}", "DELETE /events/webhooks/{id}",
		"POST /v1/password", "PUT /v1/own/password", "POST /v1/second-factor", "PUT /v1/second-factor", "POST /v1/second-factor/remove",
		"POST /v1/provider/login", "DELETE /v1/sessions/{id}", "POST /e2b/revoke",
	},
	creates: {
		"POST /v1/sandboxes", "POST /v2/sandboxes", "POST /sandboxes", "POST /v1/sandboxes/{id}/fork", "POST /sandboxes/{id}/fork", "POST /v1/sandboxes/{id}/snapshots", "POST /sandboxes/{id}/snapshots",
		"POST /v1/templates", "POST /v2/templates", "POST /v3/templates", "POST /v2/templates/{id}/builds/{build}", "POST /v1/templates/{id}/push", "PUT /v1/templates/{id}/tags", "POST /templates/tags",
		"POST /v1/sandboxes/{id}/mounts",
		"POST /v1/volumes", "POST /volumes", "PATCH /v1/volumes/{id}", "POST /v1/networks", "PATCH /v1/networks/{name}",
		"POST /v1/vms", "POST /vms", "PATCH /v1/vms/{id}", "POST /v1/vms/{id}/duplicate", "POST /v1/vms/{id}/snapshots", "POST /v1/vms/{id}/credentials", "POST /v1/vms/{id}/tickets", "POST /v1/images",
		"POST /v1/workshops", "PATCH /v1/workshops/{id}", "POST /v1/workshops/{id}/participants", "POST /v1/workshops/{id}/join",
		"POST /v1/keys", "POST /api-keys", "POST /v1/own/keys", "POST /access-tokens", "POST /v1/webhooks", "POST /events/webhooks", "POST /secrets", "POST /v1/secrets",
		"POST /v1/sessions", "POST /v1/provider/sessions", "PUT /v1/provider/login",
	},
	uploads:  {"PUT /v1/files/{hash}", "PUT /uploads/{hash}"},
	forwards: {"PUT /v1/sandboxes/{id}/files", "PUT /volumecontent/{id}/file", "PUT /volumecontent/{id}/tree", "POST /volumecontent/{id}/dir"},
}

// tenantRoutes returns the routes with one of the effects, or all that are classified. Deletions come last.
func tenantRoutes(t *testing.T, want ...effect) []string {
	t.Helper()
	effectOf := make(map[string]effect)
	for e, patterns := range effects {
		for _, p := range patterns {
			effectOf[p] = e
		}
	}
	var out []string
	for _, r := range api.RoutePermissions() {
		switch e := effectOf[r.Pattern]; {
		case r.Cluster:
			continue
		case e == 0:
			t.Errorf("%s is not classified: add it to effects", r.Pattern)
		case len(want) == 0 || slices.Contains(want, e):
			out = append(out, r.Pattern)
		}
		delete(effectOf, r.Pattern)
	}
	for p := range effectOf {
		t.Errorf("effects lists %s, which is not a route for tenants", p)
	}
	slices.Sort(out)
	slices.Reverse(out)
	return out
}

// examples are valid request bodies. The words in capitals stand for a tenant's objects; NEW is a new name and SIZE a growing size.
var examples = map[string]string{
	"POST /v1/sandboxes":                     `{"template":"TEMPLATE"}`,
	"POST /v2/sandboxes":                     `{"templateID":"TEMPLATE"}`,
	"POST /sandboxes":                        `{"templateID":"TEMPLATE"}`,
	"POST /v1/sandboxes/{id}/fork":           `{"count":1}`,
	"POST /v1/sandboxes/{id}/snapshots":      `{"name":"NEW"}`,
	"POST /sandboxes/{id}/snapshots":         `{"name":"NEW"}`,
	"PUT /v1/sandboxes/{id}/resources":       `{"milli_cpu":500}`,
	"POST /v1/sandboxes/{id}/rollback":       `{"snapshot":"SNAPSHOT"}`,
	"POST /v1/sandboxes/{id}/timeout":        `{"timeout_seconds":60}`,
	"PUT /v1/sandboxes/{id}/egress":          `{"deny":["192.0.2.7"]}`,
	"PUT /sandboxes/{id}/paused-retention":   `{"pausedRetentionSeconds":3600}`,
	"PUT /sandboxes/{id}/disk":               `{"diskSizeMB":65536,"allowRestart":true}`,
	"PUT /sandboxes/{id}/network":            `{"denyOut":["192.0.2.7"]}`,
	"POST /sandboxes/{id}/timeout":           `{"timeout":60}`,
	"POST /sandboxes/{id}/connect":           `{"timeout":60}`,
	"POST /sandboxes/{id}/resume":            `{"timeout":60}`,
	"POST /v1/templates":                     `{"name":"NEW","from_template":"TEMPLATE"}`,
	"POST /v2/templates":                     `{"name":"NEW"}`,
	"POST /v3/templates":                     `{"name":"NEW"}`,
	"POST /v2/templates/{id}/builds/{build}": `{"fromImage":"debian:bookworm","force":true}`,
	"POST /v1/templates/{id}/push":           `{"destination":"registry.test/x"}`,
	"PATCH /v1/templates/{id}":               `{"public":true}`,
	"PATCH /templates/{id}":                  `{"public":true}`,
	"PATCH /v2/templates/{id}":               `{"public":true}`,
	"PUT /v1/templates/{id}/tags":            `{"tags":["NEW"]}`,
	"POST /templates/tags":                   `{"target":"TEMPLATE","tags":["NEW"]}`,
	"DELETE /templates/tags":                 `{"name":"TEMPLATE","tags":["v1"]}`,
	"PUT /v1/files/{hash}":                   `NEW`,
	"PUT /uploads/{hash}":                    `NEW`,
	"POST /v1/volumes":                       `{"name":"NEW","from":"VOLUME"}`,
	"POST /v1/sandboxes/{id}/mounts":         `{"volume":"VOLUME","sub_path":"NEW","path":"/NEW","read_only":true}`,
	"POST /volumes":                          `{"name":"NEW"}`,
	"PATCH /v1/volumes/{id}":                 `{"size_bytes":SIZE}`,
	"POST /secrets":                          `{"name":"NEW","value":"v"}`,
	"POST /v1/secrets":                       `{"name":"NEW","value":"v"}`,
	"POST /secrets/{id}":                     `{"value":"v"}`,
	"PUT /v1/secrets/{id}":                   `{"value":"v"}`,
	"POST /v1/networks":                      `{"name":"NEW"}`,
	"PATCH /v1/networks/{name}":              `{"names":{"NEW":"192.0.2.7"}}`,
	"POST /v1/vms":                           `{"name":"NEW","image":"disk","no_password":true}`,
	"POST /vms":                              `{"name":"NEW","image":"disk"}`,
	"PATCH /v1/vms/{id}":                     `{"disk_bytes":SIZE}`,
	"POST /v1/vms/{id}/duplicate":            `{"name":"NEW"}`,
	"POST /v1/vms/{id}/snapshots":            `{"name":"NEW"}`,
	"POST /v1/vms/{id}/credentials":          `{"name":"NEW"}`,
	"POST /v1/vms/{id}/tickets":              `{"for":"console"}`,
	"POST /v1/images":                        `{"name":"NEW","family":"disk","file":"disk"}`,
	"POST /v1/workshops":                     `{"name":"NEW","template":"TEMPLATE","places":1,"deadline":"DEADLINE"}`,
	"PATCH /v1/workshops/{id}":               `{"places":4}`,
	"POST /v1/workshops/{id}/participants":   `{"people":[{"name":"NEW"}]}`,
	"POST /v1/workshops/{id}/join":           `{"token":"LINK"}`,
	"POST /v1/workshops/{id}/preview":        `{"token":"LINK"}`,
	"POST /v1/workshops/capacity":            `{"template":"TEMPLATE","places":1}`,
	"POST /v1/keys":                          `{"name":"NEW","role":"viewer"}`,
	"POST /api-keys":                         `{"name":"NEW"}`,
	"PATCH /api-keys/{id}":                   `{"name":"NEW"}`,
	"POST /v1/own/keys":                      `{"name":"NEW"}`,
	"POST /access-tokens":                    `{"name":"NEW"}`,
	"POST /events/webhooks":                  `{"name":"NEW","url":"RECEIVER","events":[],"signatureSecret":"s"}`,
	"PATCH /sandboxes/{id}":                  `{"metadata":{"a":"NEW"}}`,
	"PATCH /v1/sandboxes/{id}":               `{"metadata":{"a":"NEW"}}`,
	"PATCH /v1/sandboxes/{id}/egress":        `{"deny":["192.0.2.7"]}`,
	"PUT /v1/vms/{id}/egress":                `{"deny":["192.0.2.7"]}`,
	"POST /v1/webhooks":                      `{"url":"RECEIVER"}`,
	"PATCH /v1/webhooks/{id}":                `{"enabled":false}`,
}

// newReceiver returns the URL of a webhook receiver. Call it outside a synctest bubble.
func newReceiver(t *testing.T) string {
	t.Helper()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	s.Config.SetKeepAlivesEnabled(false) // an open connection would stop the bubble's clock
	s.Start()
	t.Cleanup(s.Close)
	return s.URL
}

// securityCluster is a cluster with every feature. Its guests and nodes keep each connection open.
type securityCluster struct {
	*vmCluster
	admin    *caller
	receiver string
}

func newSecurityCluster(t *testing.T, receiver string, change func(*server.Config)) *securityCluster {
	t.Helper()
	c := newVMCluster(t, func(cfg *server.Config) {
		cfg.Outbound.Allowed = []string{strings.TrimPrefix(receiver, "http://")}
		cfg.SSHServer = func(context.Context) ([]byte, error) { return []byte("program"), nil }
		cfg.DialGuest = func(context.Context, types.NodeID, types.SandboxID, uint16) (net.Conn, error) {
			conn, guest := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, guest) }()
			context.AfterFunc(t.Context(), func() { _ = guest.Close() })
			return conn, nil
		}
		if change != nil {
			change(cfg)
		}
	})
	go c.Watch.Run(t.Context())
	awaitHub(c.Watch)
	return &securityCluster{vmCluster: c, admin: &caller{handler: c.Handler(), key: c.Key(t)}, receiver: receiver}
}

// tenant is a project with one object of each kind. All tenants use the same names.
type tenant struct {
	*caller
	// ids has the value of {id} for each collection in a path.
	ids map[string]string
	// words has the values of the words in examples.
	words       map[string]string
	uploadLink  string
	volumeToken string
	secrets     []string
	requests    int
}

func (c *securityCluster) newTenant(t *testing.T, p types.Project) *tenant {
	t.Helper()
	who := c.admin.with(c.KeyIn(t, p, types.KeyAdmin))
	create := func(path, body string) (out struct{ ID, Link, Secret, Token string }) {
		t.Helper()
		return decode[struct{ ID, Link, Secret, Token string }](t, who.ok(t, "POST", path, body))
	}
	build := decode[client.StartedBuild](t, who.ok(t, "POST", "/v1/templates", `{"name":"app","tags":["default","v1"],"sources":["debian:bookworm"]}`))
	c.Node.FinishBuild(build.BuildID, "sha256:of-"+p.String(), "")
	who.ok(t, "GET", "/v1/builds/"+build.BuildID, "")
	box := decode[struct{ SandboxID, EnvdAccessToken, TrafficAccessToken string }](t, who.ok(t, "POST", "/v2/sandboxes", `{"templateID":"base","timeout":3600,"network":{"allowPublicTraffic":false}}`))
	who.ok(t, "PUT", "/v1/files/disk?complete=true", fmt.Sprintf("%-1024s", p))
	create("/v1/images", `{"name":"disk","file":"disk"}`)
	vm := create("/v1/vms", `{"name":"web","image":"disk","disk_bytes":16777216,"off":true,"no_password":true,"closed_ports":true}`)
	create("/v1/vms/web/snapshots", `{"name":"one"}`)
	create("/v1/networks", `{"name":"one"}`)
	keyID, key := who.newKey(t, `{"name":"one","role":"viewer"}`)
	volume, hook := create("/v1/volumes", `{"name":"data","size_bytes":16777216}`), create("/v1/webhooks", `{"url":"`+c.receiver+`"}`)
	deadline := time.Now().Add(time.Hour).Format(time.RFC3339)
	workshop, link := parseWorkshopLink(create("/v1/workshops", `{"name":"course","places":3,"deadline":"`+deadline+`"}`).Link)
	place := create("/v1/workshops/"+workshop+"/join", `{"token":"`+link+`"}`)
	snapshot := create("/v1/sandboxes/"+box.SandboxID+"/snapshots", `{"name":"saved"}`)
	x := &tenant{
		caller: who,
		ids: map[string]string{
			"sandboxes": box.SandboxID, "templates": build.TemplateID, "snapshots": snapshot.ID, "volumes": volume.ID, "volumecontent": volume.ID, "vms": vm.ID, "images": "disk",
			"workshops": workshop, "keys": keyID, "api-keys": keyID, "webhooks": hook.ID, "teams": p.String(),
			"secrets": create("/v1/secrets", `{"name":"one","value":"secret-value"}`).ID,
		},
		words: map[string]string{"TEMPLATE": build.TemplateID, "SNAPSHOT": snapshot.ID, "VOLUME": volume.ID, "LINK": link, "DEADLINE": deadline, "RECEIVER": c.receiver},
	}
	x.registerBuild(t)
	x.fetchTokens(t)
	x.secrets = []string{
		box.EnvdAccessToken, box.TrafficAccessToken, x.volumeToken, key.key, hook.Secret, link, place.Token, "secret-value",
		create("/v1/vms/web/credentials", `{"name":"one"}`).Secret, decode[client.VM](t, who.ok(t, "GET", "/v1/vms/web", "")).TrafficToken,
	}
	return x
}

// registerBuild creates a build of the tenant's template that waits to be started.
func (x *tenant) registerBuild(t *testing.T) {
	t.Helper()
	x.ids["builds"] = decode[struct{ BuildID string }](t, x.ok(t, "POST", "/v3/templates", `{"name":"app"}`)).BuildID
}

// fetchTokens gets the credentials of the routes that take no key.
func (x *tenant) fetchTokens(t *testing.T) {
	t.Helper()
	x.volumeToken = decode[struct{ Token string }](t, x.ok(t, "GET", "/volumes/data", "")).Token
	x.uploadLink = x.caller.uploadLink(t, "linked")
}

// request returns a valid request to a route, about the tenant's objects.
func (x *tenant) request(ctx context.Context, pattern string) *http.Request {
	x.requests++
	method, path, _ := strings.Cut(pattern, " ")
	collection, _, _ := strings.Cut(path, "/{id}")
	name := "n" + strconv.Itoa(x.requests)
	target := strings.NewReplacer(
		"{id}", cmp.Or(x.ids[collection[strings.LastIndex(collection, "/")+1:]], missingSandboxID), "{build}", x.ids["builds"], "{hash}", "disk", "{name}", "one", "{tag}", "v1", "{part}", "tags",
		"{participant}", "1", "{action}", "start", "{port}", "22", "{grant}", "see:vms", "{delivery}", "1", "{page...}", "",
	).Replace(path) + "?path=/a"
	var words []string
	for word, value := range x.words {
		words = append(words, word, value)
	}
	words = append(words, "NEW", name, "SIZE", strconv.Itoa(x.requests<<30))
	key := x.key
	switch {
	case strings.HasPrefix(path, "/volumecontent/"):
		key = x.volumeToken
	case strings.HasPrefix(path, "/uploads/"):
		target = x.uploadLink
	case pattern == "PUT /v1/files/{hash}":
		target = "/v1/files/" + name
	}
	r := httptest.NewRequestWithContext(ctx, method, target, strings.NewReader(strings.NewReplacer(words...).Replace(examples[pattern])))
	r.Header.Set("Authorization", "Bearer "+key)
	return r
}

// as returns the tenant with another key.
func (x *tenant) as(key string) *tenant {
	other := *x
	other.caller = x.with(key)
	return &other
}

// send sends a valid request to a route, and cancels it after a second. change may alter the request first.
func (x *tenant) send(t *testing.T, pattern string, change ...func(*http.Request)) *httptest.ResponseRecorder {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	r, w := x.request(ctx, pattern), httptest.NewRecorder()
	for _, c := range change {
		c(r)
	}
	serveAbortable(x.handler, w, r)
	return w
}

// serveAbortable lets a handler abort its response, as http.Server does.
func serveAbortable(h http.Handler, w http.ResponseWriter, r *http.Request) {
	defer func() {
		if v := recover(); v != nil && v != any(http.ErrAbortHandler) {
			panic(v)
		}
	}()
	h.ServeHTTP(w, r)
}

// withBody replaces the body of a request.
func withBody(body io.Reader) func(*http.Request) {
	return func(r *http.Request) { r.Body, r.ContentLength = io.NopCloser(body), -1 }
}
