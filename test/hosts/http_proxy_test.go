package hosts_test

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestOnlyOutsideTrafficUsesHTTPProxy runs two servers with nodes behind a proxy that rejects every request.
func TestOnlyOutsideTrafficUsesHTTPProxy(t *testing.T) {
	const proxy = "127.0.0.1:3128" // on each host
	outside := []string{"hook.test:443", "traces.test:443", "s3.test:443"}
	for name, value := range map[string]string{"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": "localhost"} {
		t.Setenv(name, value)
		t.Setenv(strings.ToLower(name), value)
	}
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: []string{
		"--otlp-endpoint", "https://traces.test", "--s3-endpoint", "https://s3.test", "--s3-bucket", "kept",
	}})
	second := c.Lab.Machine("server2")
	var seen sync.Map
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen.Store(r.Host, true)
		w.WriteHeader(http.StatusForbidden)
	})}
	t.Cleanup(func() { _ = server.Close() })
	for _, m := range []*harness.Machine{c.Server, second} {
		l := persist(t, func(ctx context.Context) (net.Listener, error) { return m.Listen(ctx, proxy) })
		go func() { _ = server.Serve(l) }()
	}

	c.Join(second, "server")
	persist(t, func(ctx context.Context) (client.CreatedWebhook, error) {
		return c.Client().CreateWebhook(ctx, client.CreateWebhookRequest{URL: "https://hook.test"})
	})
	pinnedSandbox(t, c, "", second)
	for _, host := range outside {
		c.Wait("a request for "+host, func(context.Context) bool { _, ok := seen.Load(host); return ok })
	}
	for key := range seen.Range {
		if host, _ := key.(string); !slices.Contains(outside, host) {
			t.Errorf("the proxy got a request for %s", host)
		}
	}
}
