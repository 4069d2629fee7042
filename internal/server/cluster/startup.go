package cluster

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

// listHold is how long after a server start a list may wait for the nodes' reports.
const listHold = 15 * time.Second

// SetLeasedAtStart records which nodes had a presence lease when the server started. The others were already down, so requests do not wait
// for their reports. Without this call, requests wait for every node.
func (f *NodeTable) SetLeasedAtStart(leased map[types.NodeID]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, m := range f.members {
		m.downAtStart = !leased[id]
	}
}

// SetVMsPending records whether a node has VMs whose state the server has not received since it started.
func (f *NodeTable) SetVMsPending(id types.NodeID, pending bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		m.vmsPending = pending
	}
}

// presumedAlive reports whether a node is ready, or was online before the server started and still has time to register. It requires mu.
func (f *NodeTable) presumedAlive(m *nodeEntry, now time.Time) bool {
	if m.epoch != 0 {
		return m.state == types.NodeReady
	}
	return !m.downAtStart && now.Sub(m.restoredAt) < f.limits.DownAfter
}

// anyAlive reports whether want returns true for a node that is presumed alive.
func (f *NodeTable) anyAlive(now time.Time, want func(*nodeEntry) bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.members {
		if want(m) && f.presumedAlive(m, now) {
			return true
		}
	}
	return false
}

// NoneHas reports whether has is false although all live nodes have registered. It calls has again after that check, because a node can
// register in between.
func (f *NodeTable) NoneHas(has func() bool) bool {
	return !has() && !f.HasUnregistered(time.Now()) && !has()
}

// HasUnreported reports whether a live node may have sandboxes that it has not reported since the server started.
func (f *NodeTable) HasUnreported(now time.Time) bool {
	return f.anyAlive(now, func(m *nodeEntry) bool { return !m.seenSinceStart })
}

// hasUncounted is HasUnreported for sandboxes and VMs. A node has DownAfter to report its VMs once it is ready.
func (f *NodeTable) hasUncounted(now time.Time) bool {
	return f.anyAlive(now, func(m *nodeEntry) bool {
		return !m.seenSinceStart && !m.inherited || m.vmsPending && m.epoch != 0 && now.Sub(m.stateAt) < f.limits.DownAfter
	})
}

// HasUnlisted reports whether a live node other than except may have sandboxes that the index lacks.
func (f *NodeTable) HasUnlisted(now time.Time, except types.NodeID) bool {
	return f.anyAlive(now, func(m *nodeEntry) bool { return !m.seenSinceStart && !m.inherited && m.record.ID != except })
}

// MarkInherited records that the index has the previous leader's view of the nodes that have not reported yet. Lists and quotas no longer
// wait for them.
func (f *NodeTable) MarkInherited() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.members {
		m.inherited = m.epoch == 0
	}
}

// IsSilent reports whether a node has not registered since the server started, and whether it also has no presence lease.
func (f *NodeTable) IsSilent(id types.NodeID) (silent, down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil || m.epoch != 0 {
		return false, false
	}
	return true, m.state == types.NodeDown
}

// FirstReport reports whether a node's first full report since the server started is missing, and whether it is still expected. A node
// without a lease gets time to reconnect too, because it may only have been partitioned from the previous server process.
func (f *NodeTable) FirstReport(id types.NodeID, now time.Time) (missing, expected bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil || m.seenSinceStart {
		return false, false
	}
	return true, f.presumedAlive(m, now) || m.epoch == 0 && now.Sub(m.restoredAt) < reconnectTimeout
}

// AwaitIndex delays a read until the live nodes have reported their sandboxes, but not beyond listHold after the server started.
func (c *Cluster) AwaitIndex(ctx context.Context) {
	if left := listHold - time.Since(c.Started); left > 0 && !c.Limits.Standalone {
		_ = await(ctx, left, func(now time.Time) bool { return c.Nodes.HasUnlisted(now, "") }) // the read continues without the missing nodes
	}
}

// AwaitReports waits until the live nodes have reported their sandboxes. Call it before a change that requires that no sandbox uses
// something. Errors: ErrUnavailable.
func (c *Cluster) AwaitReports(ctx context.Context) error {
	return await(ctx, c.Limits.CreateDeadline, c.Nodes.HasUnreported)
}

// AwaitUsage waits, if the project or the user has a quota, until the live nodes have reported their sandboxes and VMs. Errors:
// ErrUnavailable.
func (c *Cluster) AwaitUsage(ctx context.Context, p types.Project, user string) error {
	return await(ctx, c.Limits.CreateDeadline, func(now time.Time) bool {
		return c.Quotas.Limited(quota.Request{Project: p, User: user}) && c.Nodes.hasUncounted(now)
	})
}

// UsageIncomplete reports whether a live node has not reported its sandboxes and VMs since the server started.
func (c *Cluster) UsageIncomplete() bool { return c.Nodes.hasUncounted(time.Now()) }

// AwaitNode waits until a node has reported its sandboxes, or has had time to do so since the server started. Call it before a change that
// treats the node as dead if IsDown is true. Errors: ErrUnavailable.
func (c *Cluster) AwaitNode(ctx context.Context, id types.NodeID) error {
	return await(ctx, c.Limits.CallDeadline, func(now time.Time) bool {
		_, expected := c.Nodes.FirstReport(id, now)
		return expected
	})
}

// await polls until pending returns false.
func await(ctx context.Context, timeout time.Duration, pending func(now time.Time) bool) error {
	for deadline := time.Now().Add(timeout); pending(time.Now()); {
		if time.Now().After(deadline) || !retry.Wait(ctx, pollInterval) {
			return errdefs.Unavailablef("the server has just started and not every node has reported its sandboxes; retry in a moment")
		}
	}
	return nil
}
