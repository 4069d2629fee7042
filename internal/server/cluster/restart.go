package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// A node's daemon announces its shutdown. The server takes that for a restart until the node is down: it schedules nothing on the node,
// and requests that need the node wait for it.

const (
	// A restart may take restartFactor times DownAfter, because the daemon of a busy host is slow to stop and to start.
	// types.MaxRestart limits that extension.
	restartFactor = 3
	// restartPoll is the interval between attempts to reach a node that restarts.
	restartPoll = 100 * time.Millisecond
)

// restarting requires mu.
func (m *nodeEntry) restarting() bool { return m.stopped && m.state != types.NodeDown }

// mayStillRestart reports whether a node that has been silent for this long is expected back with running sandboxes. It requires mu.
func (f *NodeTable) mayStillRestart(m *nodeEntry, silent time.Duration) bool {
	return m.stopped && m.load.Evacuation == agentv1.Evacuation_EVACUATION_UNSPECIFIED && silent < min(restartFactor*f.limits.DownAfter, types.MaxRestart)
}

// Restart reports whether a node is restarting now, and whether it has been at any time since the given one.
func (f *NodeTable) Restart(id types.NodeID, since time.Time) (now, recently bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil || f.limits.Standalone {
		return false, false
	}
	return m.restarting(), m.restarting() || m.restartedAt.After(since)
}

// IsRestarting reports whether a node has announced its shutdown, and is neither back nor down.
func (f *NodeTable) IsRestarting(id types.NodeID) bool {
	now, _ := f.Restart(id, time.Time{})
	return now
}

// missedBy returns the nodes that have been restarting since a time, and that accept a request or alone have its image.
func (f *NodeTable) missedBy(ask scheduler.Request, since time.Time) (ids []types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prepare(&ask, time.Now())
	for id, m := range f.members {
		if !m.restarting() && !m.restartedAt.After(since) {
			continue
		}
		view := f.views[f.at[id]]
		view.State = types.NodeReady
		_, has := f.images.holders[ask.Image][id]
		alone := has && !slices.ContainsFunc(f.images.otherHolders(id, ask.Image), func(o *nodeEntry) bool { return !o.stopped })
		if alone || scheduler.Accepts(&view, f.policy, &ask) {
			ids = append(ids, id)
		}
	}
	return ids
}

// RestartsBehind returns the nodes whose restart may have caused the error of a request to place something, which began at the given time.
func (c *Cluster) RestartsBehind(ask scheduler.Request, began time.Time, err error) []types.NodeID {
	full := errors.Is(err, errdefs.ErrExhausted) && errdefs.CodeOf(err) == ""
	missed := full || errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, ErrTemplateMissing)
	if !missed || errors.Is(err, errdefs.ErrOutcomeUnknown) || c.Limits.Standalone {
		return nil
	}
	return c.Nodes.missedBy(ask, began)
}

// AwaitRestartFor waits until one of the nodes of RestartsBehind is back or down, and reports whether the request should be repeated.
func (c *Cluster) AwaitRestartFor(ctx context.Context, ask scheduler.Request, began time.Time, err error) bool {
	nodes := c.RestartsBehind(ask, began, err)
	for len(nodes) > 0 && ctx.Err() == nil {
		if slices.ContainsFunc(nodes, func(id types.NodeID) bool { return !c.Nodes.IsRestarting(id) }) {
			return true
		}
		retry.Wait(ctx, restartPoll)
	}
	return false
}

// AwaitRestart waits until a node that restarts has a link, and reports whether it has waited. Automatic work does not wait, because its
// loops serve other nodes too.
func (c *Cluster) AwaitRestart(ctx context.Context, node types.NodeID) (waited bool) {
	for ; !isAutomatic(ctx) && c.Nodes.IsRestarting(node); waited = true {
		if _, connected := c.agents.Agent(node); connected || !retry.Wait(ctx, pollInterval) {
			break
		}
	}
	return waited
}

// followRestart updates h once its node has a link again, if the node has been restarting since a time. It reports whether it did.
func (c *Cluster) followRestart(ctx context.Context, h *Handle, since time.Time) bool {
	node := h.Sandbox.NodeID
	if _, restarted := c.Nodes.Restart(node, since); !restarted || isAutomatic(ctx) || !retry.Wait(ctx, restartPoll) {
		return false
	}
	c.AwaitRestart(ctx, node)
	agent, err := c.Agent(node)
	if err == nil {
		h.Agent = agent
	}
	return err == nil
}
