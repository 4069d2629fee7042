package api_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/client"
)

func TestSnapshotRetainsOutboundRules(t *testing.T) {
	const closed = `{"deny":["0.0.0.0/0"]}`
	_, c := newCaller(t)
	for source, want := range map[string]string{
		``:                               "",
		`,"allow_internet_access":false`: closed,
		`,"network":{"allowOut":["a.test"],"denyOut":["0.0.0.0/0"]}`: allowOnly("a.test"),
		`,"network":{"denyOut":["198.51.100.0/24"]}`:                 `{"deny":["198.51.100.0/24"]}`,
		`,"network":{"egressProxy":{"address":"proxy.test:1080"}}`:   closed,
	} {
		c.ok(t, "POST", "/sandboxes/"+c.create(t, `{"templateID":"base"`+source+`}`)+"/snapshots", `{"name":"saved"}`)
		copied := c.wantRules(t, want, "POST /v1/sandboxes", `{"template":"saved"}`)
		c.wantRules(t, want, "GET /v1/sandboxes/"+c.create(t, `{"templateID":"saved"}`), "")
		c.ok(t, "POST", "/sandboxes/"+copied+"/snapshots", `{"name":"again"}`)
		c.wantRules(t, want, "POST /v1/sandboxes", `{"template":"again"}`)

		c.wantRules(t, allowOnly("b.test"), "POST /v1/sandboxes", `{"template":"saved","egress":`+allowOnly("b.test")+`}`)
		open := c.create(t, `{"templateID":"saved","allow_internet_access":true}`)
		for _, id := range []string{open, c.wantRules(t, "", "POST /v1/sandboxes", `{"template":"saved","allow_internet":true}`)} {
			if !decode[client.Sandbox](t, c.ok(t, "GET", "/v1/sandboxes/"+id, "")).AllowInternet {
				t.Errorf("from a sandbox with %q: a create that asks for the internet has none", source)
			}
		}
	}
}

func TestSavedImageRetainsOutboundRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newVMCluster(t, nil)
		c, rules := &caller{handler: cluster.Handler(), key: cluster.Key(t)}, allowOnly("a.test")
		create := func(want, name, image, egress string) {
			t.Helper()
			c.wantRules(t, want, "POST /v1/vms", fmt.Sprintf(`{"name":%q,"image":%q,"off":true,"no_password":true%s}`, name, image, egress))
		}
		c.addImage(t, "disk")
		create(rules, "source", "disk", `,"egress":`+rules)
		c.wantRules(t, rules, "POST /v1/vms/source/duplicate", `{"name":"copy"}`)
		c.ok(t, "POST", "/v1/images", `{"name":"saved","vm":"source"}`)
		synctest.Wait()
		create(rules, "heir", "saved", "")
		create(allowOnly("b.test"), "own", "saved", `,"egress":`+allowOnly("b.test"))
		create("", "open", "saved", `,"egress":{}`)
	})
}
