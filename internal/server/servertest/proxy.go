package servertest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// ReportActivity sends an activity report as the proxy pppppp, and returns the acknowledged sequence number.
func ReportActivity(t *testing.T, c *server.Server, sequence int64, full bool, uses ...*proxyv1.Activity) int64 {
	t.Helper()
	resp, err := c.Routing.RouteService(ProxyCaller, c.Sandboxes.Wake).Report(t.Context(), &proxyv1.ReportRequest{Sequence: sequence, Full: full, Activities: uses, Proxy: &proxyv1.Proxy{Version: "v1", Rights: int32(types.CurrentLevel)}})
	if err != nil {
		t.Fatal(err)
	}
	return resp.GetAcknowledgedSequence()
}

// LocalProxy is a fake embedded proxy whose activity the test sets.
type LocalProxy struct {
	mu   sync.Mutex
	uses map[types.SandboxID]types.Activity
}

// Changed does nothing.
func (*LocalProxy) Changed(types.Route) {}

// NodeDown does nothing.
func (*LocalProxy) NodeDown(types.NodeID) {}

// Open reports no connections.
func (*LocalProxy) Open() (int, int) { return 0, 0 }

// Activities returns the activity that Use has set.
func (p *LocalProxy) Activities(time.Time) []types.Activity {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.uses))
}

// Use sets the open requests of a sandbox, and marks it as used now.
func (p *LocalProxy) Use(id types.SandboxID, open int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.uses[id] = types.Activity{ID: id, Open: open, Last: time.Now()}
}

// WithLocalProxy runs f in a synctest bubble, with a server that is the leader and has an embedded proxy.
func WithLocalProxy(t *testing.T, f func(t *testing.T, c *Cluster, p *LocalProxy)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c, p := NewCluster(t, nil), &LocalProxy{uses: make(map[types.SandboxID]types.Activity)}
		c.Sandboxes.SetLeader(true)
		var wait sync.WaitGroup
		wait.Go(func() { _ = c.Routing.RunProxy(t.Context(), p) })
		t.Cleanup(wait.Wait)
		f(t, c, p)
	})
}

// IdleDecision returns the decision to expire an idle sandbox.
func IdleDecision(b *types.Sandbox) sandboxes.Decision {
	return sandboxes.Decision{ID: b.ID, Generation: b.Generation, Reason: "idle for 1m0s"}
}

// ProxyCaller identifies every caller as the proxy pppppp.
func ProxyCaller(context.Context) (types.Member, bool) {
	return types.Member{Role: types.RoleProxy, ID: "pppppp"}, true
}
