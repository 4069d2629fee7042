package routing

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// The states of proxies.
const (
	// ProxyReady has the routing table and is reporting.
	ProxyReady = "ready"
	// ProxyStarting has not received the routing table yet.
	ProxyStarting = "starting"
	// ProxyLeaving accepts no new requests.
	ProxyLeaving = "leaving"
	// ProxySilent has stopped reporting. It may still serve from its cached routes.
	ProxySilent = "silent"
	// ProxyUnreachable is dialed by the server and does not respond. It may still serve from its cached routes.
	ProxyUnreachable = "unreachable"
	// ProxyAbsent has joined but is offline.
	ProxyAbsent = "absent"
)

// Proxy describes a proxy that is online or has joined.
type Proxy struct {
	ID, Name, Version string
	// Address is the client-facing URL that the proxy reports.
	Address string
	State   string
	// Since is when it started, and HeardAt when it last reported. Both are zero if it is absent.
	Since, HeardAt time.Time
	// Connections and Requests count the open client connections and requests.
	Connections, Requests int
	// Behind is the number of route changes that it has not applied, or -1 if unknown.
	Behind int64
}

// recordProxy records the proxy status in a report.
func (rt *Router) recordProxy(ctx context.Context, id string, req *proxyv1.ReportRequest) error {
	w := req.GetProxy()
	rt.Usage.setStatus(id, proxyStatus{
		address: w.GetAddress(), version: w.GetVersion(), started: wire.TimeFromWire(w.GetStartedAt()),
		connections: int(w.GetConnections()), requests: int(w.GetRequests()), table: w.GetTable(), at: w.GetTableVersion(), leaving: req.GetLeaving(),
	})
	if rt.onListeners != nil && (req.GetFull() || req.GetLeaving()) {
		rt.onListeners(id, req.GetListeners())
	}
	if w == nil && !req.GetLeaving() {
		return nil
	}
	p := store.Presence{
		Role: types.RoleProxy, ID: id, Address: w.GetAddress(), Version: w.GetVersion(), Since: wire.TimeFromWire(w.GetStartedAt()).UTC(),
		Level: types.Level(w.GetRights()),
	}
	if err := rt.presence.ProxyHeartbeat(ctx, p, ReportWithin, req.GetLeaving()); err != nil {
		return fmt.Errorf("record the report of proxy %s: %w", id, err)
	}
	return nil
}

// ListProxies returns the online and joined proxies, including the embedded one, sorted by name.
func (rt *Router) ListProxies(ctx context.Context) ([]Proxy, error) {
	members, err := rt.members.ListMembers(ctx)
	if err != nil {
		return nil, err
	}
	known := make(map[string]Proxy)
	for _, m := range members {
		if m.Role == types.RoleProxy {
			known[m.ID] = Proxy{ID: m.ID, Name: m.Name, Version: m.Version, State: ProxyAbsent, Behind: -1}
		}
	}
	for id, p := range rt.presence.OnlineProxies() {
		known[id] = Proxy{ID: id, Name: p.Name, Version: p.Version, Address: p.Address, Since: p.Since, State: ProxySilent, Behind: -1}
	}
	now, latest := time.Now(), rt.cluster.Routes.Now()
	rt.Usage.each(func(id string, u *proxyState) {
		if p, ok := known[id]; ok || id == localProxy {
			known[id] = rt.withStatus(p, id, u, now, latest)
		}
	})
	rt.withMissing(known, now)
	return slices.SortedFunc(maps.Values(known), func(a, b Proxy) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	}), nil
}

// RemoveProxy removes a joined proxy from the cluster, by ID or name. Errors: ErrNotFound.
func (rt *Router) RemoveProxy(ctx context.Context, idOrName string) error {
	all, err := rt.members.ListMembers(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.Role == types.RoleProxy && (m.ID == idOrName || m.Name == idOrName) {
			return rt.members.Remove(ctx, m.Member)
		}
	}
	return errdefs.NotFoundf("no proxy %.80q has joined: `cloister proxy ls` lists them", idOrName)
}

// withStatus adds a proxy's reported status to p.
func (rt *Router) withStatus(p Proxy, id string, u *proxyState, now time.Time, latest int64) Proxy {
	p.HeardAt = u.lastReport
	if u.lastReport.IsZero() || now.Sub(u.lastReport) > ReportWithin {
		return p // the status is stale
	}
	p.Connections, p.Requests = u.status.connections, u.status.requests
	switch {
	case id == localProxy:
		p.ID, p.Name, p.Version, p.Address, p.State, p.Since, p.Behind = id, id, rt.cluster.About.Version, rt.cluster.About.ProxyURL, ProxyReady, rt.cluster.Started, 0
		return p
	case u.status.leaving:
		p.State = ProxyLeaving
	case u.status.table != rt.cluster.Routes.Table:
		p.State = ProxyStarting
		return p
	default:
		p.State = ProxyReady
	}
	p.Address, p.Version, p.Since, p.Behind = u.status.address, u.status.version, u.status.started, max(latest-u.status.at, 0)
	return p
}
