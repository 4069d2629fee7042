package api_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// sandboxTokens is the part of an E2B response that grants access.
type sandboxTokens struct{ SandboxID, EnvdAccessToken, TrafficAccessToken string }

const closedSandbox = `{"templateID":"base","secure":true,"timeout":3600,"network":{"allowPublicTraffic":false}}`

// accepted counts how many of three a proxy accepts: the access token, the traffic token, and a URL that the access token has signed.
func (s sandboxTokens) accepted(t *testing.T, c *servertest.Cluster) (n int) {
	t.Helper()
	route, err := c.Routing.Route(t.Context(), types.SandboxID(s.SandboxID))
	if err != nil {
		t.Fatal(err)
	}
	for token, sum := range map[string]types.TokenSum{s.EnvdAccessToken: route.Access, s.TrafficAccessToken: route.Traffic} {
		h, ok := sum.Verify(token)
		if revoked, _ := c.Routing.Revoked(t.Context(), []types.Holder{h}); ok && (h == "" || len(revoked) == 0) {
			n++
		}
	}
	url := types.SignedURL{Path: "/a", Operation: "read"}
	url.Signature = url.Sign(s.EnvdAccessToken)
	if id, _, err := c.Routing.SandboxBySignature(t.Context(), url); err == nil && id == route.ID {
		n++
	}
	return n
}

func TestSandboxTokensAreRevokedWithTheirHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		owner := admin.with(c.KeyIn(t, "web", types.KeyAdmin))
		keyID, key := owner.newKey(t, `{"name":"a","role":"sandboxes"}`)
		grantID, grant := owner.newKey(t, `{"name":"c","role":"none","may":["create:sandboxes"]}`)
		_, expiring := owner.newKey(t, `{"name":"b","role":"sandboxes","ttl_seconds":2}`)
		user := func(name string) *caller { return admin.with(signedIn(t, c, name, "member", "web")) }
		for _, tt := range []struct {
			name   string
			holder *caller
			end    func()
		}{
			{"expired key", expiring, func() { <-time.After(2 * time.Second) }},
			{"revoked key", key, func() { owner.ok(t, "DELETE", "/v1/keys/"+keyID, "") }},
			{"revoked key with a grant", grant, func() { owner.ok(t, "DELETE", "/v1/keys/"+grantID, "") }},
			{"ended session", user("ada"), func() { admin.ok(t, "DELETE", "/v1/users/ada/sessions/all", "") }},
			{"removed user", user("bob"), func() { admin.ok(t, "DELETE", "/v1/users/bob", "") }},
			{"lost role", user("eve"), func() { owner.ok(t, "PUT", "/v1/users/eve/role", `{"role":"viewer"}`) }},
		} {
			tokens := decode[sandboxTokens](t, tt.holder.ok(t, "POST", "/sandboxes", closedSandbox))
			others := decode[sandboxTokens](t, admin.do("POST", "/sandboxes/"+tokens.SandboxID+"/connect", `{"timeout":3600}`, client.ProjectHeader, "web"))
			before := tokens.accepted(t, c)
			tt.end()
			if after, other := tokens.accepted(t, c), others.accepted(t, c); before != 3 || after != 0 || other != 3 {
				t.Errorf("%s: of 3 credentials, %d were valid before and %d after, and %d of another key", tt.name, before, after, other)
			}
		}
	})
}

func TestEveryRouteBindsSandboxTokens(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	key := &caller{handler: c.Handler(), key: c.Key(t)}
	box := decode[sandboxTokens](t, key.ok(t, "POST", "/sandboxes", closedSandbox))
	for _, token := range []string{
		decode[sandboxTokens](t, key.ok(t, "GET", "/sandboxes/"+box.SandboxID, "")).EnvdAccessToken,
		decode[client.Sandbox](t, key.ok(t, "GET", "/v1/sandboxes/"+box.SandboxID, "")).AccessToken,
	} {
		if token != box.EnvdAccessToken {
			t.Errorf("token %q, want %q", token, box.EnvdAccessToken)
		}
	}
	fork := decode[[]client.ForkResult](t, key.ok(t, "POST", "/v1/sandboxes/"+box.SandboxID+"/fork", `{"count":1}`))[0].Sandbox
	route, _ := c.Routing.Route(t.Context(), types.SandboxID(fork.ID))
	if h, ok := route.Access.Verify(fork.AccessToken); !ok || h == "" {
		t.Errorf("the token of a fork: holder %q, valid %t", h, ok)
	}
}

func TestSignedURLOfBoundTokenSurvivesRestart(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	key := &caller{handler: c.Handler(), key: c.KeyIn(t, "web", types.KeySandboxes)}
	box := decode[sandboxTokens](t, key.ok(t, "POST", "/sandboxes", closedSandbox))
	c.KeyIn(t, "web", types.KeyAdmin)
	c.Restart(t, nil)
	if n := box.accepted(t, c); n != 3 {
		t.Errorf("%d of 3 credentials are valid", n)
	}
}
