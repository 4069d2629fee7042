package api_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// TestGuardsHoldOnEveryRoute sets up a guard, calls every route, and checks after each call that the guard still holds.
func TestGuardsHoldOnEveryRoute(t *testing.T) {
	receiver := newReceiver(t)
	for name, guard := range map[string]func(*testing.T, *securityCluster){
		"base template": onlyAdministratorsChangeBase, "secrets": viewersReadNoSecrets, "quota": nothingExceedsTheQuota, "VM credential": credentialOpensOnlyItsVM,
		"host directory": onlyAdministratorsOfferDirectories,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { guard(t, newSecurityCluster(t, receiver, nil)) })
		})
	}
}

func onlyAdministratorsChangeBase(t *testing.T, c *securityCluster) {
	t.Helper()
	x := c.newTenant(t, "").as(c.KeyAs(t, types.KeySandboxes))
	c.admin.ok(t, "PUT", "/v1/templates/base/tags", `{"tags":["v1"]}`)
	x.ids["builds"] = decode[struct{ BuildID string }](t, c.admin.ok(t, "POST", "/v3/templates", `{"name":"base"}`)).BuildID
	base := func() string { return c.admin.ok(t, "GET", "/v1/templates/base", "").Body.String() }
	for _, ref := range []string{"base", string(servertest.BaseID)} {
		x.ids["templates"], x.ids["snapshots"], x.words["TEMPLATE"], x.words["NEW"] = ref, ref, ref, ref
		for _, pattern := range tenantRoutes(t, changes, creates, uploads) {
			before := base()
			if x.send(t, pattern); base() != before {
				t.Errorf("%s changed the template %s", pattern, ref)
			}
		}
	}
}

func onlyAdministratorsOfferDirectories(t *testing.T, c *securityCluster) {
	t.Helper()
	x := c.newTenant(t, "course")
	offer := func(key string) int {
		return x.as(key).send(t, "POST /v1/volumes", withBody(strings.NewReader(`{"name":"offered","host_path":"/srv/a","read_only":true}`))).Code
	}
	_, granted := x.newKey(t, `{"name":"granted","role":"viewer","may":["create:volumes"]}`)
	for i, key := range []string{x.key, granted.key, c.KeyAs(t, types.KeySandboxes), signedIn(t, c.Cluster, "ada", "owner", "course")} {
		if status := offer(key); status != http.StatusForbidden {
			t.Errorf("caller %d offered a directory: %d", i, status)
		}
	}
	if status := offer(c.admin.key); status != http.StatusCreated {
		t.Errorf("an administrator offered a directory: %d", status)
	}
	course := types.InProject(t.Context(), "course")
	v, err := c.Volumes.Create(course, volumes.Request{Name: "offered", Host: types.HostDir{Path: "/srv/a", ReadOnly: true}})
	if err != nil {
		t.Fatal(err)
	}
	x.ids["volumes"], x.words["VOLUME"] = string(v.ID), string(v.ID)
	for _, pattern := range tenantRoutes(t, changes, creates) {
		x.send(t, pattern)
		for _, now := range c.Volumes.List(course) {
			if now.Driver == types.StorageHost && (now.ID != v.ID || now.HostDir() != v.HostDir()) {
				t.Fatalf("%s gave the project the directory %+v", pattern, now.Volume)
			}
		}
	}
}

func viewersReadNoSecrets(t *testing.T, c *securityCluster) {
	t.Helper()
	x := c.newTenant(t, "course")
	if slices.Contains(x.secrets, "") {
		t.Fatalf("a secret is missing: %q", x.secrets)
	}
	for _, key := range []string{c.KeyIn(t, "course", types.KeyViewer), signedIn(t, c.Cluster, "ada", "viewer", "course")} {
		viewer := x.as(key)
		viewer.volumeToken, viewer.words = key, map[string]string{}
		for _, pattern := range tenantRoutes(t) {
			body := viewer.send(t, pattern).Body.String()
			leaks := slices.ContainsFunc(x.secrets, func(secret string) bool { return strings.Contains(body, secret) })
			if leaks || strings.Contains(body, `token":"`) && pattern != "POST /access-tokens" { // which returns the viewer's own new key
				t.Errorf("%s shows a viewer a secret: %.300s", pattern, body)
			}
		}
	}
}

func nothingExceedsTheQuota(t *testing.T, c *securityCluster) {
	t.Helper()
	x, quotas := c.newTenant(t, "course"), c.Server.Cluster.Quotas
	for _, paused := range []bool{false, true} {
		if paused {
			x.send(t, "POST /v1/sandboxes/{id}/pause")
		}
		for _, pattern := range tenantRoutes(t, reads, streams, creates, changes) {
			if strings.HasPrefix(pattern, "DELETE") || strings.HasSuffix(pattern, "/pause") { // the objects are still needed
				continue
			}
			if strings.HasSuffix(pattern, "/mounts") { // a volume would rule out the snapshots
				continue
			}
			_, before := quotas.Of("course")
			quotas.Set("course", types.Quota{Sandboxes: before.Sandboxes, DiskBytes: before.DiskBytes})
			w := x.send(t, pattern)
			if _, after := quotas.Of("course"); after.Sandboxes > before.Sandboxes || after.DiskBytes > before.DiskBytes {
				t.Errorf("%s raised the usage from %+v to %+v", pattern, before, after)
			}
			for _, takesSpace := range []string{"/snapshots", "/duplicate", "/builds/{build}", "POST /v1/volumes"} {
				if strings.HasSuffix(pattern, takesSpace) && strings.HasPrefix(pattern, "POST") && w.Code != http.StatusTooManyRequests {
					t.Errorf("%s with a full disk quota: %d %.200s", pattern, w.Code, w.Body)
				}
			}
		}
	}
}

func credentialOpensOnlyItsVM(t *testing.T, c *securityCluster) {
	t.Helper()
	x := c.newTenant(t, "course")
	x.ok(t, "POST", "/v1/vms", smallVM("other"))
	holder := x.as(decode[struct{ Secret string }](t, x.ok(t, "POST", "/v1/vms/other/credentials", `{"name":"one"}`)).Secret)
	holder.volumeToken = holder.key
	for _, pattern := range tenantRoutes(t) {
		if w := holder.send(t, pattern); w.Code != http.StatusForbidden && (!isPublic(pattern) || strings.Contains(pattern, "/volumecontent/")) {
			t.Errorf("%s with the credential of another VM: %d %.200s", pattern, w.Code, w.Body)
		}
	}
}

func isPublic(pattern string) bool {
	return slices.ContainsFunc(api.RoutePermissions(), func(r api.RoutePermission) bool { return r.Pattern == pattern && r.Needs == rbac.Public })
}

// twins maps each route outside /v1 that changes something to the /v1 route that does the same. A route under another prefix with the
// same path needs no entry.
var twins = map[string]string{
	"POST /sandboxes/{id}/connect": "POST /v1/sandboxes/{id}/resume", "POST /v2/sandboxes/{id}/connect": "POST /v1/sandboxes/{id}/resume",
	"POST /sandboxes/{id}/refreshes": "POST /v1/sandboxes/{id}/timeout", "POST /v2/templates/{id}/builds/{build}": "POST /v1/templates",
	"POST /templates/tags": "PUT /v1/templates/{id}/tags", "DELETE /templates/tags": "DELETE /v1/templates/{id}/tags/{tag}",
	"POST /vms/{id}/start": "POST /v1/vms/{id}/actions/{action}", "POST /vms/{id}/stop": "POST /v1/vms/{id}/actions/{action}",
	"POST /api-keys": "POST /v1/keys", "PATCH /api-keys/{id}": "DELETE /v1/keys/{id}", "DELETE /api-keys/{id}": "DELETE /v1/keys/{id}",
	"PUT /sandboxes/{id}/network": "PUT /v1/sandboxes/{id}/egress", "POST /secrets/{id}": "PUT /v1/secrets/{id}",
	"PUT /sandboxes/{id}/disk":             "PUT /v1/sandboxes/{id}/resources",
	"PUT /sandboxes/{id}/paused-retention": "PATCH /v1/sandboxes/{id}",
	"POST /access-tokens":                  "POST /v1/own/keys", "DELETE /access-tokens/{id}": "DELETE /v1/own/keys/{id}",
}

func TestTwinRoutesNeedTheSamePermissions(t *testing.T) {
	needs := make(map[string]any)
	for _, r := range api.RoutePermissions() {
		var grants []rbac.Action
		if act := api.ActionOf(r.Pattern, r.Needs); act.Grantable() {
			grants = append(grants, act, r.Also)
		}
		needs[r.Pattern] = []any{r.Needs, grants}
	}
	sameInV1 := strings.NewReplacer(" /events/", " /v1/", " /v2/", " /v1/", " /v3/", " /v1/", " /", " /v1/")
	for _, pattern := range tenantRoutes(t, changes, creates) {
		if strings.Contains(pattern, " /v1/") || isPublic(pattern) {
			continue
		}
		twin := twins[pattern]
		if twin == "" {
			twin = sameInV1.Replace(pattern)
		}
		if diff := cmp.Diff(needs[twin], needs[pattern]); diff != "" {
			t.Errorf("%s (+) differs from %s (-); a route with another twin needs an entry in twins:\n%s", pattern, twin, diff)
		}
	}
}
