package hosts_test

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestDownWaitsForLateCommands starts a command after `down --wait-commands` has found none, while the proxy still accepts requests.
func TestDownWaitsForLateCommands(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	proxy := c.Join(c.Lab.Machine("proxy"), "proxy", "--proxy-drain-delay", "10s", "--shutdown-grace", "1s")
	id := strings.TrimSpace(mustRun(t, c.Server, "sandbox", "create"))
	token := accessTokenFor(t, c.Server, c.AdminKey(), id)
	var down sync.WaitGroup
	t.Cleanup(down.Wait)
	down.Go(func() {
		if out, code := proxy.CLI(t.Context(), "down", "--wait-commands", "2m", "--wait", "5s"); code != 0 {
			t.Errorf("down: exit code %d: %s", code, out)
		}
	})
	c.Wait("the proxy to report that it is stopping", func(ctx context.Context) bool {
		status, _ := probe(ctx, proxy, "/readyz")
		return status == http.StatusServiceUnavailable
	})
	wait := openCommand(t, proxy, token, id)
	header := http.Header{"E2b-Sandbox-Id": {id}, "X-Access-Token": {token}}
	if resp, _, err := request(t.Context(), proxy.HTTP(), http.MethodGet, "http://127.0.0.1:3002/files?path=/missing", header); err != nil || !resp.Close { //nolint:bodyclose // by request
		t.Errorf("the stopping proxy does not ask its client to reconnect: %+v, %v", resp, err)
	}
	c.Wait("the end of proxy-drain-delay", func(context.Context) bool {
		_, runs := datadir.HolderOf(proxy.DataDir())
		return !runs || len(proxy.LogLines("waiting for open commands", 1)) > 0
	})
	if mustRun(t, c.Server, "sandbox", "exec", id, ">/tmp/stop"); !wait() {
		t.Error("the stop has failed the command")
	}
	down.Wait()
}
