package api_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// joinable returns a cluster that hosts can join.
func joinable(t *testing.T) (*servertest.Cluster, *store.Store, *auth.RotatingCA) {
	t.Helper()
	authority := servertest.NewAuthority(t)
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = authority, servertest.OpenGate{}
	})
	return c, c.Records.Store, authority
}

func TestTokenRoutes(t *testing.T) {
	cluster, _, authority := joinable(t)
	c := &caller{handler: cluster.Handler(), key: cluster.Key(t)}
	made := decode[client.CreatedJoinToken](t, c.do("POST", "/v1/tokens", `{"role":"proxy","ttl_seconds":60,"uses":0}`))
	if made.Role != "proxy" || made.Uses != 0 || made.State != "valid" || !strings.HasPrefix(made.Text, "v1."+authority.Fingerprint()+"."+made.ID) ||
		made.Servers[0] != "192.0.2.1:3003" {
		t.Errorf("%+v", made)
	}
	for _, tt := range []struct {
		method, target, body string
		status               int
		want                 string
	}{
		{"POST", "/v1/tokens", `{}`, 201, `"role":"node","state":"valid","uses":1,"used":0`},
		{"POST", "/v1/tokens", `{"ttl_seconds":-1}`, 400, "ttl -1s"},
		{"POST", "/v1/tokens", `{"ttl_seconds":9223372036854775807}`, 400, "720h"},
		{"POST", "/v1/tokens", `{"ttl_seconds":-9223372036854775808}`, 400, "must be 1s"},
		{"POST", "/v1/tokens", `{"uses":-1}`, 400, "uses -1"},
		{"POST", "/v1/tokens", `{"role":"king"}`, 400, "node, proxy or server"},
		{"POST", "/v1/tokens", `{"role":"server","uses":2}`, 400, "one token for each server"},
		{"GET", "/v1/tokens", "", 200, `"used_by":[]`},
		{"DELETE", "/v1/tokens/" + made.ID, "", 204, ""},
		{"GET", "/v1/tokens", "", 200, `"revoked_at":"`},
		{"DELETE", "/v1/tokens/nope", "", 404, "does not exist"},
		{"GET", "/v1/members", "", 200, "[]"},
	} {
		w := c.do(tt.method, tt.target, tt.body)
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("%s %s %s: %d %s\nwant %d with %s", tt.method, tt.target, tt.body, w.Code, w.Body, tt.status, tt.want)
		}
		if tt.method == "GET" && strings.Contains(w.Body.String(), made.Text[len(made.Text)-20:]) {
			t.Errorf("%s shows the secret", tt.target)
		}
	}
	nobody := &caller{handler: c.handler}
	for _, at := range []string{"/v1/tokens", "/v1/members"} {
		if w := nobody.do("GET", at, ""); w.Code != 401 {
			t.Errorf("%s without a key: %d", at, w.Code)
		}
	}
}
