package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

const injectedNetwork = `{"allowOut":["a.test"],"denyOut":["0.0.0.0/0"],"dnsServers":[],"rules":{"A.test":[{"transform":{"headers":{"Key":"literal ${e2b.secrets.a}"}}}]},
"egressProxy":{"address":"proxy.test:1080","username":"ada","password":"hidden"}}`

func TestInjectionInResponses(t *testing.T) {
	c, owner := newCaller(t)
	owner.ok(t, "POST", "/secrets", `{"name":"a","value":"hidden"}`)
	id := owner.create(t, `{"templateID":"base","network":`+injectedNetwork+`}`)
	const want = `"rules":{"a.test":[{"transform":{"headers":{"Key":"literal ${e2b.secrets.a}"}}}]},"egressProxy":{"address":"proxy.test:1080","username":"ada"},"dnsServers":[]`
	if got := owner.ok(t, "GET", "/sandboxes/"+id, "").Body.String(); !strings.Contains(got, want) {
		t.Errorf("the owner gets %s", got)
	}
	if got := fmt.Sprint(owner.all(t), c.Node.Current()); strings.Contains(got, "hidden") || strings.Contains(got, "literal") {
		t.Errorf("a list or the node's record has a credential: %s", got)
	}
	viewer := owner.with(c.KeyAs(t, types.KeyViewer))
	if got := viewer.ok(t, "GET", "/sandboxes/"+id, "").Body.String(); !strings.Contains(got, `"rules":{"a.test":[{}]},"egressProxy":{"address":"proxy.test:1080"}`) {
		t.Errorf("a viewer gets %s", got)
	}
}

func TestInjectingASecretNeedsAGrant(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	owner := &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeyAdmin)}
	ada, id := owner.with(signedIn(t, c, "ada", "viewer", "course")), owner.create(t, `{"templateID":"base"}`)
	owner.ok(t, "PUT", "/v1/users/ada/grants/create:sandboxes", "")
	owner.ok(t, "PUT", "/v1/users/ada/grants/change:sandboxes", "")
	const rules = `{"headers":{"a.test":{"Key":"${e2b.secrets.a}"}}}`
	requests := [][3]string{
		{"POST", "/v2/sandboxes", `{"templateID":"base","network":` + injectedNetwork + `}`},
		{"PUT", "/sandboxes/" + id + "/network", injectedNetwork},
		{"POST", "/v1/sandboxes", `{"egress":` + rules + `}`},
		{"PUT", "/v1/sandboxes/" + id + "/egress", rules},
	}
	for _, r := range requests {
		ada.expect(t, http.StatusForbidden, r[0], r[1], r[2])
	}
	owner.ok(t, "PUT", "/v1/users/ada/grants/use:secrets", "")
	for _, r := range requests {
		ada.ok(t, r[0], r[1], r[2])
	}
}

func TestSecretsEndWithTheirProject(t *testing.T) {
	c, admin := newCaller(t)
	ctx := types.InProject(t.Context(), "course")
	admin.ok(t, "POST", "/v1/projects", `{"name":"course"}`)
	s, err := c.Secrets.Create(ctx, "a", "b", nil)
	if err != nil {
		t.Fatal(err)
	}
	admin.expect(t, http.StatusNotFound, "GET", "/secrets/"+s.ID, "")
	admin.expect(t, http.StatusConflict, "POST", "/v1/projects", `{"name":"course"}`)
	if len(c.Secrets.List(ctx)) != 1 {
		t.Error("a failed create has deleted the project's secret")
	}
	admin.ok(t, "DELETE", "/v1/projects/course", "")
	if c.Restart(t, nil); len(c.Secrets.List(ctx)) != 0 {
		t.Error("the secret has outlived its project")
	}
}
