package injection_test

import (
	"bytes"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

const host = "api.a.test"

func header(name, value string) types.Injection {
	return types.Injection{Headers: map[string]map[string]string{host: {name: value}}}
}

func create(t *testing.T, c *servertest.Cluster, value string) types.Sandbox {
	t.Helper()
	return servertest.MustCreate(t, c, sandboxes.CreateRequest{
		Timeout: time.Hour, AllowInternet: true, Injection: header("Key", value), IdentityTokens: map[string]string{"cloud": "sts.test"},
	})
}

// received returns the header or the error that a node has just received for a sandbox.
func received(n *servertest.Node, id types.SandboxID) string {
	c := n.TakeCredentials()[id]
	return c.Injection.Headers[host]["Key"] + c.Errors[host]
}

func want(t *testing.T, n *servertest.Node, id types.SandboxID, text string) {
	t.Helper()
	if got := received(n, id); got != text {
		t.Errorf("the node received %.200q, want %q", got, text)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestNodeFollowsSecret(t *testing.T) {
	c, ctx := servertest.NewCluster(t, nil), t.Context()
	c.KeyIn(t, "other", types.KeyAdmin)
	must(c.Secrets.Create(types.InProject(ctx, "other"), "token", "of another project", nil))
	box := create(t, c, "${e2b.secrets.Token}/${e2b.secrets.token}/${e2b.secrets.token}")
	const missing = `secret "token" does not exist`
	want(t, c.Node, box.ID, missing)
	idle := servertest.NewNode("bbbbbb")
	c.Join(t, idle)

	must(c.Secrets.Create(ctx, "TOKEN", "1", nil))
	want(t, c.Node, box.ID, "1/1/1")
	must(c.Secrets.Create(ctx, "unused", "x", nil))
	want(t, c.Node, box.ID, "")
	for _, step := range []struct{ value, hosts, want string }{
		{"2", "b.test, *.A.test", "2/2/2"},
		{"\ufeff 4\t \r\n", "*", "4/4/4"},
		{"3", "a.test,*.api.a.test", `secret "token" is bound to other hosts than ` + host},
		{"a\r\nb: c", "*", `secret "token" has a line break or another control character`},
		{strings.Repeat("x", 64<<10), "*", "the secrets and tokens for " + host + " exceed 131072 bytes"},
		{"${e2b.secrets.unused}", host, "${e2b.secrets.unused}/${e2b.secrets.unused}/${e2b.secrets.unused}"},
	} {
		must(c.Secrets.Rotate(ctx, "token", step.value, map[string]string{secrets.KeyHosts: step.hosts}))
		want(t, c.Node, box.ID, step.want)
	}
	must(0, c.Secrets.Delete(ctx, "token"))
	want(t, c.Node, box.ID, missing)
	if got := idle.TakeCredentials(); len(got) > 0 {
		t.Errorf("a node without the sandbox received %+v", got)
	}
}

func TestRotationRetainsHosts(t *testing.T) {
	c, ctx := servertest.NewCluster(t, nil), t.Context()
	must(c.Secrets.Create(ctx, "token", "1", map[string]string{secrets.KeyHosts: "b.test", "old": "x"}))
	box := create(t, c, " ${e2b.secrets.token}\t")
	for _, metadata := range []map[string]string{nil, {"owner": "ada"}, {}} {
		if s := must(c.Secrets.Rotate(ctx, "token", "2", metadata)); metadata != nil && len(s.Metadata) != len(metadata)+1 {
			t.Errorf("metadata %v after a rotation with %v", s.Metadata, metadata)
		}
		want(t, c.Node, box.ID, `secret "token" is bound to other hosts than `+host)
	}
	must(c.Secrets.Rotate(ctx, "token", "3", map[string]string{secrets.KeyHosts: "*"}))
	want(t, c.Node, box.ID, "3") // without the spaces, which HTTP/2 forbids
}

func TestLifecycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := servertest.NewCluster(t, nil), t.Context()
		must(c.Secrets.Create(ctx, "token", "1", nil))
		box, ca := create(t, c, "first"), must(c.Injection.CACertificate(ctx))
		must(c.Sandboxes.SetEgress(ctx, box.ID, nil, header("Key", "${e2b.secrets.token}")))
		want(t, c.Node, box.ID, "1")
		stored := func() map[string][]byte { return must(c.Records.Documents("injections").List(ctx)) }
		if bytes.Contains(stored()[string(box.ID)], []byte("first")) {
			t.Error("the store retains a replaced header")
		}
		fork := must(c.Sandboxes.Fork(ctx, box.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Hour}))[0].Sandbox
		want(t, c.Node, fork.ID, "1")

		// A new server retains the bindings while the node is offline, and then renews the values.
		c.Restart(t, nil)
		go c.Injection.Run(ctx)
		servertest.Sleep(5 * time.Minute)
		c.Join(t, c.Node)
		synctest.Wait()
		want(t, c.Node, box.ID, "1")
		servertest.Sleep(6 * time.Minute)
		want(t, c.Node, box.ID, "1")
		if must(c.Injection.CACertificate(ctx)) != ca {
			t.Error("the new server has another CA")
		}

		c.Agents.Set(c.Node.ID, nil)
		must(c.Secrets.Rotate(ctx, "token", "2", nil))
		c.Agents.Set(c.Node.ID, c.Node)
		servertest.Sleep(5 * time.Second)
		want(t, c.Node, box.ID, "2")

		must(0, c.Sandboxes.Kill(ctx, box.ID))
		servertest.Sleep(3 * time.Minute)
		if all := stored(); len(all) != 1 || all[string(fork.ID)] == nil {
			t.Errorf("bindings after a kill: %s", all)
		}
	})
}

func TestRevisionOfAnotherSandboxGetsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		go c.Injection.Run(t.Context())
		box, plain := create(t, c, "value"), servertest.MustCreate(t, c, servertest.MinuteRequest())
		must(c.Node.SetEgress(t.Context(), &agentv1.SetEgressRequest{Id: string(plain.ID), Egress: wire.EgressToWire(box.Egress)}))
		must(0, c.Report(t, c.Node, false))
		synctest.Wait()
		want(t, c.Node, plain.ID, "")
	})
}

func TestIdempotentCreate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := sandboxes.CreateRequest{Timeout: time.Hour, Injection: header("Key", "value"), IdempotencyKey: "once"}
	first, second := servertest.MustCreate(t, c, req), servertest.MustCreate(t, c, req)
	if first.ID != second.ID || first.HasInternet() {
		t.Errorf("sandboxes %s and %s, with the rules %+v", first.ID, second.ID, first.Egress)
	}
	want(t, c.Node, first.ID, "value")
}

func TestIdentityTokenVerifiesByDiscovery(t *testing.T) {
	api := httptest.NewUnstartedServer(nil)
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.About.APIURL = "http://" + api.Listener.Addr().String() })
	api.Config.Handler = c.Handler()
	api.Start()
	defer api.Close()
	box := create(t, c, "first")
	must(c.Sandboxes.SetEgress(t.Context(), box.ID, nil, types.Injection{})) // the tokens outlast the rules
	must(c.Sandboxes.SetEgress(t.Context(), box.ID, nil, header("Key", "${e2b.identity.tokens.cloud}")))
	verifier := must(oidc.NewProvider(t.Context(), api.URL)).Verifier(&oidc.Config{ClientID: "sts.test"})
	token := must(verifier.Verify(t.Context(), received(c.Node, box.ID)))
	var claims map[string]any
	must(0, token.Claims(&claims))
	if token.Subject != fmt.Sprintf("spiffe://127.0.0.1/default/%s/%s", box.ID, claims["execution_id"]) || token.Expiry.Sub(token.IssuedAt) != 15*time.Minute ||
		claims["sandbox_id"] != string(box.ID) || claims["template_id"] != string(servertest.BaseID) || claims["project_id"] != "default" {
		t.Errorf("claims %v", claims)
	}
}

func many[T any](n int, format string, value T) map[string]T {
	out := make(map[string]T)
	for i := range n {
		out[fmt.Sprintf(format, i)] = value
	}
	return out
}

func TestValidation(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	invalid := []types.Injection{
		header("a b", "c"), header("HOST", "b.test"), header(strings.Repeat("a", 65), "b"), header("a", "b\nc"), header("a", strings.Repeat("b", 2049)),
		header("a", "${e2b.secrets.}"), header("a", "${e2b.secrets.a"), header("a", "${e2b.secrets.${e2b.secrets.a}}"), header("a", "${e2b.identity.tokens.none}"),
		header("a", "${ e2b.secrets.a }"), header("a", "$e2b.secrets.a"), header("a", "${E2B.secrets.a}"), header("a", "{{e2b.identity.tokens.a}}"),
		header("a", fmt.Sprint(many(33, "${e2b.secrets.s%d}", ""))),
	}
	for _, headers := range []map[string]map[string]string{
		{"*": nil}, {"192.0.2.7": nil}, {"a.*.test": nil}, {"a.test": nil, "A.test": nil}, {strings.Repeat("a.", 64) + "a": nil},
	} {
		invalid = append(invalid, types.Injection{Headers: headers})
	}
	invalid = append(invalid, types.Injection{Headers: many(11, "h%d.test", many(1, "h%d", ""))}, types.Injection{Headers: many(1, "h%d.test", many(21, "h%d", ""))})
	const proxy = "proxy.test:1080"
	for _, p := range []types.EgressProxy{
		{Address: "proxy.test"},
		{Address: "proxy.test:0"},
		{Address: "unknown.test:1080"},
		{Address: "127.0.0.1:1080"},
		{Address: proxy, Password: "p"},
		{Address: proxy, Username: strings.Repeat("u", 256)},
		{Address: proxy, ServerName: "a.test"},
		{Address: proxy, TLS: true, CACert: "x"},
	} {
		invalid = append(invalid, types.Injection{Proxy: p})
	}
	for _, in := range invalid {
		if _, err := c.Injection.Prepare(t.Context(), in, nil); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%.80v: %v", in, err)
		}
	}
	for _, tokens := range []map[string]string{{"": "a"}, {"a": ""}, many(6, "t%d", "a")} {
		if _, err := c.Injection.Prepare(t.Context(), types.Injection{}, tokens); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("tokens %v: %v", tokens, err)
		}
	}
	largest := types.Injection{Headers: many(10, "*.h%d", many(20, "h%d", strings.Repeat("${x}", 512))), Proxy: types.EgressProxy{Address: proxy, TLS: true}}
	must(c.Injection.Prepare(t.Context(), largest, many(5, "t%d", "a")))
}

func TestProjectLimitLeavesNoSandbox(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	large := []byte(`{"tokens":{"a":"` + strings.Repeat("x", 512<<10) + `"}}`)
	for i := range 128 {
		must(0, c.Records.Documents("injections").Put(t.Context(), fmt.Sprint("large", i), large))
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	_, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Timeout: time.Hour, Injection: header("Key", "value")})
	if left := c.Cluster.Index.CountByProject()[""]; errdefs.CodeOf(err) != errdefs.CodeQuota || left != 0 {
		t.Errorf("error %v, %d sandboxes", err, left)
	}
}
