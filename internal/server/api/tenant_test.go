package api_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestTenantCannotClaimTemplateNames publishes templates of one project and resolves them in the others.
func TestTenantCannotClaimTemplateNames(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	handler := c.Handler()
	tenant := &caller{handler: handler, key: c.KeyIn(t, "tenant", types.KeyAdmin)}
	admin := &caller{handler: handler, key: c.Key(t)}
	others := []*caller{admin, {handler: handler, key: c.KeyIn(t, "other", types.KeySandboxes)}}
	expect := func(when, name string, byName bool) {
		t.Helper()
		for _, other := range others {
			for ref, want := range map[string]bool{name: byName, name + "id": true} {
				if w := other.do("POST", "/v1/sandboxes", `{"template":"`+ref+`"}`); (w.Code == http.StatusCreated) != want {
					t.Errorf("%s: create from %s: %d %.100s", when, ref, w.Code, w.Body)
				}
			}
		}
	}
	publish := func(who *caller, route, name, value string) {
		t.Helper()
		if w := who.do("PATCH", route+name, `{"public":`+value+`}`, client.ProjectHeader, "tenant"); w.Code != http.StatusOK {
			t.Fatalf("PATCH %s%s: %d %s", route, name, w.Code, w.Body)
		}
	}
	for name, route := range map[string]string{"one": "/v1/templates/", "two": "/templates/", "three": "/v2/templates/"} {
		released, err := c.Records.Template(t.Context(), "base")
		if err != nil {
			t.Fatal(err)
		}
		released.ID, released.Project, released.Names, released.Public = types.TemplateID(name+"id"), "tenant", []string{name}, true
		if err := c.Templates.Records.CreateTemplate(t.Context(), released); err != nil {
			t.Fatal(err)
		}
		publish(tenant, route, name, "true")
		expect("published by an earlier version", name, true)
		publish(tenant, route, name, "false")
		publish(tenant, route, name, "true")
		expect("published by the tenant", name, false)
		publish(admin, route, name, "true")
		expect("published by an administrator", name, true)
	}
}

// TestImageURLOnLoopbackNeedsAdmin checks that only administrators make the server fetch from closed networks.
func TestImageURLOnLoopbackNeedsAdmin(t *testing.T) {
	var requests atomic.Int32
	source := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusTeapot)
	}))
	defer source.Close()
	c := servertest.NewCluster(t, nil)
	for _, tt := range []struct {
		name, key, reason string
		requests          int32
	}{
		{"sandboxes", c.KeyAs(t, types.KeySandboxes), "outbound-hosts", 0},
		{"project-admin", c.KeyIn(t, "course", types.KeyAdmin), "outbound-hosts", 0},
		{"admin", c.Key(t), "418", 1},
	} {
		who := &caller{handler: c.Handler(), key: tt.key}
		if w := who.do("POST", "/v1/images", `{"name":"`+tt.name+`","url":"`+source.URL+`"}`); w.Code != http.StatusAccepted {
			t.Fatalf("%s: %d %s", tt.name, w.Code, w.Body)
		}
		var image client.DiskImage
		for ; image.State != "failed"; <-time.After(5 * time.Millisecond) {
			image = decode[client.DiskImage](t, who.do("GET", "/v1/images/"+tt.name, ""))
		}
		if !strings.Contains(image.Reason, tt.reason) || requests.Swap(0) != tt.requests {
			t.Errorf("%s: the fetch failed with %q; want %q after %d requests", tt.name, image.Reason, tt.reason, tt.requests)
		}
	}
}
