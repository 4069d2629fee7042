package api_test

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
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

// proxyLink connects a proxy's table to a server until it is cut. Only ListHolders succeeds.
type proxyLink struct {
	proxyv1connect.RouteServiceClient
	server proxyv1connect.RouteServiceHandler
	cut    atomic.Bool
	lists  atomic.Int64 // responses that contained the list
}

func (l *proxyLink) Do(*http.Request) (*http.Response, error) { return nil, net.ErrClosed }

func (l *proxyLink) ListHolders(ctx context.Context, req *proxyv1.ListHoldersRequest) (*proxyv1.ListHoldersResponse, error) {
	if l.cut.Load() {
		return nil, net.ErrClosed
	}
	resp, err := l.server.ListHolders(ctx, req)
	if len(resp.GetKeys()) > 0 {
		l.lists.Add(1)
	}
	return resp, err
}

type noTraffic struct{}

func (noTraffic) Changed(types.Route)                   {}
func (noTraffic) NodeDown(types.NodeID)                 {}
func (noTraffic) Activities(time.Time) []types.Activity { return nil }

func TestDisconnectedProxyKnowsValidHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		link := &proxyLink{server: c.Routing.RouteService(servertest.ProxyCaller, c.Sandboxes.Wake)}
		link.RouteServiceClient = proxyv1connect.NewRouteServiceClient(link, "http://server")
		table, err := routetable.New(routetable.Config{Server: link})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = table.Run(t.Context(), noTraffic{}) }()

		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		owner := admin.with(c.KeyIn(t, "web", types.KeyAdmin))
		holderOf := func(who *caller) types.Holder {
			tokens := decode[sandboxTokens](t, who.do("POST", "/sandboxes", closedSandbox, client.ProjectHeader, "web"))
			_, h, bound := strings.Cut(tokens.EnvdAccessToken, ".")
			if !bound {
				t.Fatalf("token %q has no holder", tokens.EnvdAccessToken)
			}
			return types.Holder(h)
		}
		key := func(body string) (string, types.Holder) {
			id, who := owner.newKey(t, body)
			return id, holderOf(who)
		}
		user := func(name, role string, project types.Project) *caller {
			return admin.with(signedIn(t, c, name, role, project))
		}
		_, granted := key(`{"name":"a","role":"none","may":["create:sandboxes"]}`)
		_, expiring := key(`{"name":"b","role":"sandboxes","ttl_seconds":60}`)
		revokedID, revoked := key(`{"name":"c","role":"sandboxes"}`)
		grantee := user("gus", "member", "other")
		admin.do("PUT", "/v1/users/gus/grants/create:sandboxes", "", client.ProjectHeader, "web")
		valid := []types.Holder{holderOf(admin), holderOf(owner), granted, holderOf(user("ada", "member", "web")), holderOf(user("al", "admin", "")), holderOf(grantee)}
		invalid := []types.Holder{revoked, holderOf(user("bob", "member", "web")), holderOf(user("eve", "member", "web"))}
		expect := func(when string, want bool, all ...types.Holder) {
			t.Helper()
			for _, h := range all {
				if listed, _ := table.Listed(h); listed != want {
					t.Errorf("%s: %s is listed: %t", when, h, listed)
				}
			}
		}
		<-time.After(5 * time.Second)
		expect("at first", true, slices.Concat(valid, invalid)...)

		owner.ok(t, "DELETE", "/v1/keys/"+revokedID, "")
		admin.ok(t, "DELETE", "/v1/users/bob", "")
		owner.ok(t, "PUT", "/v1/users/eve/role", `{"role":"viewer"}`)
		<-time.After(5 * time.Second)
		expect("5 seconds after the revocations", false, invalid...)
		lists := link.lists.Load()
		<-time.After(5 * time.Second)
		if again := link.lists.Load() - lists; again > 0 {
			t.Errorf("the server sent an unchanged list %d times", again)
		}
		link.cut.Store(true)
		expect("before its expiry", true, expiring)
		<-time.After(time.Minute)
		expect("without a server", true, valid...)
		expect("without a server", false, append(invalid, expiring, "", "a")...)
	})
}
