package api_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func allowOnly(name string) string { return `{"allow":["` + name + `"],"deny":["0.0.0.0/0"]}` }

// wantRules sends a request, checks the rules in the response, and returns its ID.
func (c *caller) wantRules(t *testing.T, want, request, body string) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	got := decode[struct {
		ID     string
		Egress json.RawMessage
	}](t, c.ok(t, method, path, body))
	if string(got.Egress) != want {
		t.Errorf("%s %s: the rules are %s, want %s", request, body, got.Egress, want)
	}
	return got.ID
}

func TestCeiling(t *testing.T) {
	receiver := newReceiver(t)
	synctest.Test(t, func(t *testing.T) {
		c := newSecurityCluster(t, receiver, nil)
		go c.Ceilings.Run(t.Context())
		x, ceiling, wider := c.newTenant(t, "course"), allowOnly("*.a.test"), allowOnly("b.test")
		box, paused := "/v1/sandboxes/"+x.ids["sandboxes"], "/v1/sandboxes/"+x.create(t, `{"templateID":"base"}`)
		x.ok(t, "POST", paused+"/pause", "")
		x.ok(t, "PATCH", "/v1/templates/app", `{"egress":`+allowOnly("*")+`}`)
		c.admin.ok(t, "PUT", "/v1/projects/course/egress", `{"allow":["*.a.test"]}`)
		for request, body := range map[string]string{"GET " + box: "", "GET /v1/vms/web": ""} {
			x.wantRules(t, ceiling, request, body)
		}
		x.ok(t, "POST", paused+"/resume", "")
		synctest.Wait()
		for request, body := range map[string]string{
			"GET " + paused: "", "PUT " + box + "/egress": "{}", "PUT /v1/vms/web/egress": "{}", "POST /v1/sandboxes": `{"template":"app"}`,
			"POST /v1/vms": `{"name":"new","image":"disk","no_password":true}`, "POST /v1/vms/web/duplicate": `{"name":"copy"}`,
		} {
			x.wantRules(t, ceiling, request, body)
		}
		x.wantRules(t, allowOnly("x.a.test"), "PUT "+box+"/egress", allowOnly("x.a.test"))
		x.wantRules(t, "", "POST /v1/sandboxes", `{"allow_internet":false}`)
		c.admin.wantRules(t, "", "POST /v1/sandboxes", "")
		for request, body := range map[string]string{
			"PUT " + box + "/egress": wider, "PATCH " + box + "/egress": wider, "PUT /v1/vms/web/egress": wider, "POST /v1/sandboxes": `{"egress":` + wider + `}`,
			"POST /v1/vms": `{"name":"wide","image":"disk","no_password":true,"egress":` + wider + `}`, "DELETE /v1/projects/course/egress": "",
			"POST /v1/workshops": `{"name":"wide","places":1,"deadline":"` + x.words["DEADLINE"] + `","egress":` + wider + `}`,
			"POST /v2/sandboxes": `{"templateID":"base","network":{"egressProxy":{"address":"proxy.test:1080"}}}`,
		} {
			method, path, _ := strings.Cut(request, " ")
			x.expect(t, http.StatusForbidden, method, path, body)
		}

		// The server retries a node that was unreachable.
		c.Agents.Set(c.Node.ID, nil)
		c.admin.expect(t, http.StatusServiceUnavailable, "PUT", "/v1/projects/course/egress", `{"allow":["y.a.test"]}`)
		c.Agents.Set(c.Node.ID, c.Node)
		servertest.Sleep(15 * time.Second)
		c.admin.ok(t, "DELETE", "/v1/projects/course/egress", "")
		x.wantRules(t, allowOnly("y.a.test"), "GET "+paused, "")
		x.wantRules(t, "", "POST /v1/sandboxes", "")
	})
}

func TestCeilingSurvivesARestart(t *testing.T) {
	c, admin := newCaller(t)
	admin.ok(t, "PUT", "/v1/projects/default/egress", "{}")
	c.Restart(t, nil)
	c.Join(t, c.Node)
	admin.handler = c.Handler()
	admin.wantRules(t, `{"deny":["0.0.0.0/0"]}`, "POST /v1/sandboxes", "")
}

func TestRulesOfTemplatesAndWorkshops(t *testing.T) {
	receiver := newReceiver(t)
	synctest.Test(t, func(t *testing.T) {
		c := newSecurityCluster(t, receiver, nil)
		x, rules := c.newTenant(t, "course"), allowOnly("a.test")
		for collection, source := range map[string]string{"sandboxes": `"template":"base"`, "vms": `"image":"disk"`} {
			body := fmt.Sprintf(`{"name":%q,%s,"places":1,"deadline":%q,"egress":%s}`, collection, source, x.words["DEADLINE"], rules)
			id, link := parseWorkshopLink(decode[struct{ Link string }](t, x.ok(t, "POST", "/v1/workshops", body)).Link)
			x.ok(t, "POST", "/v1/workshops/"+id+"/join", `{"token":"`+link+`"}`)
			if all := x.ok(t, "GET", "/v1/"+collection, "").Body.String(); !strings.Contains(all, rules) {
				t.Errorf("no participant has the rules: %s", all)
			}
		}
		x.expect(t, http.StatusBadRequest, "PATCH", "/v1/templates/app", `{"egress":`+allowOnly(strings.Repeat(`a.test","`, 2000)+"a")+`}`)
		x.wantRules(t, rules, "PATCH /v1/templates/app", `{"egress":`+rules+`}`)
		x.wantRules(t, allowOnly("b.test"), "POST /v1/sandboxes", `{"template":"app","egress":`+allowOnly("b.test")+`}`)
		const injected = `"deny":["0.0.0.0/0"],"inject_hosts":["a.test"]}`
		id := x.wantRules(t, `{"allow":["a.test"],`+injected, "POST /v1/sandboxes", `{"template":"app","egress":{"headers":{"a.test":{"Key":"v"}}}}`)
		x.wantRules(t, `{"allow":["a.test","b.test"],`+injected, "PATCH /v1/sandboxes/"+id+"/egress", allowOnly("b.test"))
	})
}

func TestCeilingPrecedesAResume(t *testing.T) {
	for _, action := range []string{"resume", "rollback"} {
		_, admin := newCaller(t)
		id := admin.create(t, `{"templateID":"base"}`)
		snapshot := decode[struct{ SnapshotID string }](t, admin.ok(t, "POST", "/sandboxes/"+id+"/snapshots", "{}")).SnapshotID
		admin.ok(t, "POST", "/v1/sandboxes/"+id+"/pause", "")
		admin.ok(t, "PUT", "/v1/projects/default/egress", `{"allow":["a.test"]}`)
		body := map[string]string{"rollback": `{"snapshot":"` + snapshot + `"}`}[action]
		admin.wantRules(t, allowOnly("a.test"), "POST /v1/sandboxes/"+id+"/"+action, body)
	}
}
