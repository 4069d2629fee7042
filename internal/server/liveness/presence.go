package liveness

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// checkInterval is the interval between checks for missed heartbeats.
	checkInterval = time.Second
	// maxHeartbeats limits the queue of heartbeats.
	maxHeartbeats = 256
)

// proxyFollower is notified when proxies come online or go offline.
type proxyFollower interface {
	// Expect reports that a proxy is online, Gone that it is offline, and Forget that it has left the cluster.
	Expect(proxy string)
	Gone(proxy string)
	Forget(proxy string)
	// Loaded reports that the initial list is complete.
	Loaded()
}

// roster mirrors the store's presence records.
type roster struct {
	mu sync.Mutex
	// online has the online proxies by ID.
	online map[string]store.Presence
	// heartbeats passes heartbeats to Run, which maintains the leases.
	heartbeats chan heartbeat
	proxies    proxyFollower
	// nameOf returns the name that a member joined with.
	nameOf func(context.Context, types.Member) string
}

// heartbeat is one heartbeat of a node or proxy.
type heartbeat struct {
	presence store.Presence
	// within is the deadline for the next heartbeat. ttl is how long the record remains after a missed one.
	within, ttl time.Duration
	leaving     bool
	// deleted is closed once a leaving member's record is deleted.
	deleted chan struct{}
}

func newRoster() *roster {
	return &roster{online: make(map[string]store.Presence), heartbeats: make(chan heartbeat, maxHeartbeats)}
}

// Run maintains the leases of the members that report to this server, and watches all presence records, until ctx is done.
func (ps *Tracker) Run(ctx context.Context) {
	if ps.records == nil {
		return
	}
	var g errgroup.Group
	g.Go(func() error { return ps.records.WatchPresences(ctx, ps.presenceWatcher()) })
	g.Go(func() error {
		(&leaseRenewer{presence: ps, leases: make(map[types.Member]*lease), removed: make(map[types.Member]<-chan struct{})}).run(ctx)
		return nil
	})
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		ps.cluster.Log.LogAttrs(ctx, slog.LevelError, "presence watch failed; idle timeouts are suspended", cluster.ErrAttr(err))
	}
}

// presenceWatcher applies presence records. Reports are expected from exactly the proxies that have one. A node that has not registered
// since the server started is down only if it has none.
func (ps *Tracker) presenceWatcher() store.Watcher[store.Presence] {
	return store.Watcher[store.Presence]{
		Reset: func(records []store.Record[store.Presence], _ int64) {
			named := make(map[types.Member]bool, len(records))
			for _, r := range records {
				named[types.Member{Role: r.Value.Role, ID: r.Value.ID}] = true
				ps.markOnline(r.Value)
			}
			for id := range ps.roster.all() {
				if m := (types.Member{Role: types.RoleProxy, ID: id}); !named[m] {
					ps.markOffline(m)
				}
			}
			ps.roster.proxies.Loaded()
		},
		Put: func(r store.Record[store.Presence]) { ps.markOnline(r.Value) },
		Delete: func(name string, _ int64) {
			role, id, _ := strings.Cut(name, "/")
			ps.markOffline(types.Member{Role: types.Role(role), ID: id})
		},
	}
}

// markOnline applies a new or changed record.
func (ps *Tracker) markOnline(p store.Presence) {
	switch p.Role {
	case types.RoleNode:
		ps.cluster.Nodes.SetLeased(types.NodeID(p.ID), true, time.Now())
	case types.RoleProxy:
		ps.roster.mu.Lock()
		ps.roster.online[p.ID] = p
		ps.roster.mu.Unlock()
		ps.roster.proxies.Expect(p.ID)
	case types.RoleServer:
	}
}

// markOffline applies the deletion of a record.
func (ps *Tracker) markOffline(m types.Member) {
	switch m.Role {
	case types.RoleNode:
		ps.cluster.Nodes.SetLeased(types.NodeID(m.ID), false, time.Now())
	case types.RoleProxy:
		ps.roster.mu.Lock()
		delete(ps.roster.online, m.ID)
		ps.roster.mu.Unlock()
		ps.roster.proxies.Gone(m.ID)
	case types.RoleServer:
	}
}

// all returns the online proxies by ID.
func (a *roster) all() map[string]store.Presence {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.online)
}

// enqueue queues a heartbeat. For a leaving member, it also waits until the record is deleted.
func (a *roster) enqueue(ctx context.Context, v heartbeat) error {
	select {
	case a.heartbeats <- v:
	case <-ctx.Done():
		return ctx.Err()
	}
	if !v.leaving {
		return nil
	}
	select {
	case <-v.deleted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// leaseRenewer maintains the leases of the members that report to this server. Only one goroutine uses it.
type leaseRenewer struct {
	presence *Tracker
	leases   map[types.Member]*lease
	// removed is closed once a member's record is deleted. A member that returns waits for that.
	removed  map[types.Member]<-chan struct{}
	renewals sync.WaitGroup
}

// lease is the renewal of one record.
type lease struct {
	presence store.Presence
	within   time.Duration
	lastSeen time.Time
	cancel   context.CancelFunc
	done     chan struct{}
}

// run maintains the leases until ctx is done. The records remain for the next server process.
func (k *leaseRenewer) run(ctx context.Context) {
	defer k.renewals.Wait()
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			maps.DeleteFunc(k.leases, func(_ types.Member, s *lease) bool { return s.stopIfOverdue(now) })
		case v := <-k.presence.roster.heartbeats:
			k.handle(ctx, v)
		}
	}
}

// stopIfOverdue stops renewing a lease if its owner missed the heartbeat deadline, and reports whether it did.
func (s *lease) stopIfOverdue(now time.Time) bool {
	if now.Sub(s.lastSeen) <= s.within {
		return false
	}
	s.cancel()
	return true
}

// handle handles one heartbeat.
func (k *leaseRenewer) handle(ctx context.Context, v heartbeat) {
	id := types.Member{Role: v.presence.Role, ID: v.presence.ID}
	s := k.leases[id]
	switch {
	case v.leaving:
		delete(k.leases, id)
		k.removed[id] = v.deleted
		k.renewals.Go(func() { k.remove(ctx, s, v) })
		return
	case s != nil && s.presence != v.presence: // the member has restarted
		s.cancel()
		s = nil
	}
	if s == nil {
		s = k.startRenewing(ctx, id, v)
		k.leases[id] = s
	}
	s.lastSeen = time.Now()
}

// startRenewing starts renewing a record.
func (k *leaseRenewer) startRenewing(ctx context.Context, id types.Member, v heartbeat) *lease {
	ctx, cancel := context.WithCancel(ctx)
	p := v.presence
	s := &lease{presence: p, within: v.within, cancel: cancel, done: make(chan struct{})}
	before := k.removed[id]
	delete(k.removed, id)
	k.renewals.Go(func() {
		defer close(s.done)
		defer cancel()
		if before != nil {
			<-before
		}
		if p.Name == "" {
			p.Name = k.presence.roster.nameOf(ctx, id)
		}
		if err := k.presence.records.Attend(ctx, p, v.ttl); err != nil && ctx.Err() == nil {
			k.presence.cluster.Log.LogAttrs(ctx, slog.LevelError, "presence lease of a member not renewed", slog.String("member", id.String()), cluster.ErrAttr(err))
		}
	})
	return s
}

// remove stops renewing a leaving member's record and deletes it.
func (k *leaseRenewer) remove(ctx context.Context, s *lease, v heartbeat) {
	defer close(v.deleted)
	if s != nil {
		s.cancel()
		<-s.done
	}
	m := types.Member{Role: v.presence.Role, ID: v.presence.ID}
	if err := k.presence.records.RemovePresence(ctx, m); err != nil && ctx.Err() == nil {
		k.presence.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "presence record of a leaving member remains until its lease expires", slog.String("member", m.String()), cluster.ErrAttr(err))
	}
}

// proxyTTL is how long a proxy stays online after it misses its reports. No sandbox counts as idle meanwhile, because the proxy may
// still carry traffic.
const proxyTTL = 30 * time.Second

// ProxyHeartbeat records a proxy's heartbeat. within is the deadline for the next. If the proxy is leaving, ProxyHeartbeat deletes its record first.
func (ps *Tracker) ProxyHeartbeat(ctx context.Context, p store.Presence, within time.Duration, leaving bool) error {
	if ps.records == nil {
		return nil
	}
	return ps.roster.enqueue(ctx, heartbeat{presence: p, within: within, ttl: proxyTTL, leaving: leaving, deleted: make(chan struct{})})
}

// OnlineProxies returns the online proxies by ID.
func (ps *Tracker) OnlineProxies() map[string]store.Presence { return ps.roster.all() }

// NodeHeartbeat records a node's heartbeat, which renews its lease. The heartbeat is dropped if the queue is full.
func (ps *Tracker) NodeHeartbeat(n *types.Node, epoch int64) {
	if ps.records == nil {
		return
	}
	p := store.Presence{
		Role: types.RoleNode, ID: string(n.ID), Name: n.Name, Address: n.Address, Version: n.Version, Epoch: epoch,
		Since: time.Unix(0, epoch).UTC(), // an epoch is the registration time, or slightly later
	}
	within := ps.cluster.Limits.SuspectAfter
	select {
	case ps.roster.heartbeats <- heartbeat{presence: p, within: within, ttl: max(ps.cluster.Limits.DownAfter-within, store.MinTTL)}:
	default:
	}
}

// Remove deletes the presence record of a node or proxy that was removed from the cluster.
func (ps *Tracker) Remove(ctx context.Context, m types.Member) {
	if m.Role == types.RoleProxy {
		ps.roster.proxies.Forget(m.ID)
	}
	if ps.records == nil {
		return
	}
	v := heartbeat{presence: store.Presence{Role: m.Role, ID: m.ID}, leaving: true, deleted: make(chan struct{})}
	if err := ps.roster.enqueue(ctx, v); err != nil {
		ps.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "presence record of a removed member remains until its lease expires", slog.String("member", m.String()), cluster.ErrAttr(err))
	}
}
