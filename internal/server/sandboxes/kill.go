package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Kill deletes a sandbox, including a failed or lost one. If its node is unreachable or its move is unresolved, the kill is deferred, but
// clients see the sandbox as deleted immediately.
// Errors: ErrNotFound.
func (c *Manager) Kill(ctx context.Context, id types.SandboxID) error {
	if _, err := c.Get(ctx, id); err != nil {
		return err
	}
	if err := cmp.Or(cluster.CheckSandbox(id), c.cluster.MayDelete(ctx)); err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline)
	defer cancel()
	release, err := c.cluster.Locks.Acquire(wait, id) // wait for a move, and kill it on the target
	if err != nil {
		return err
	}
	defer release()
	box, err := c.Get(ctx, id)
	if err != nil {
		return err
	}
	defer func() { _ = c.cluster.Lost.Sync(ctx, id) }() // its own loop retries, and logs the error
	gone := c.cluster.Records.IsLostAtHome(id)
	if err := c.preventRecovery(ctx, id); err != nil {
		return fmt.Errorf("kill sandbox %s: %w", id, err)
	}
	mayReturn := box.State != types.StateFailed || box.Recoverable()
	if c.cluster.Nodes.IsDown(box.NodeID) && mayReturn || !c.cluster.Nodes.Has(box.NodeID) || isStuck(c.cluster, box) {
		return c.cluster.KillLater(ctx, box)
	}
	mayDefer := !c.cluster.Limits.Standalone && len(box.Volumes) == 0 // its volumes would be free while it still writes to them
	if !mayDefer {
		c.cluster.AwaitRestart(ctx, box.NodeID)
	}
	err = c.KillAt(ctx, box.NodeID, id)
	switch {
	case errors.Is(err, errdefs.ErrNotFound) && gone: // its node has lost it, and it can no longer be recovered
	case errors.Is(err, errdefs.ErrNotFound) && box.State.Ended():
		c.cluster.MarkDeleted(id, cluster.KillReason)
		return nil
	case errors.Is(err, errdefs.ErrNotFound):
		c.cluster.MarkDeleted(id, "its node no longer has it")
		return cluster.NotFound(id)
	case errors.Is(err, errdefs.ErrUnavailable) && mayDefer: // the node's daemon may be restarting
		return c.cluster.KillLater(ctx, box)
	case err != nil:
		return fmt.Errorf("kill sandbox %s: %w", id, err)
	}
	c.cluster.Tombstone(id, cluster.KillReason)
	c.cluster.Orphans.Ended(id)
	return nil
}

// KillUnchanged kills a sandbox unless it has changed since box was read. Errors: ErrNotFound, ErrUnavailable, and ErrConflict if it has
// changed or another operation is in progress.
func (c *Manager) KillUnchanged(ctx context.Context, box *types.Sandbox, reason string) error {
	release, ok := c.cluster.Locks.Try(box.ID)
	if !ok {
		return errdefs.Conflictf("a move or another operation on sandbox %s is in progress", box.ID)
	}
	defer release()
	if now, _ := c.cluster.Index.Get(box.ID); now.Generation != box.Generation || now.State != box.State || now.NodeID != box.NodeID {
		return errdefs.Conflictf("sandbox %s has changed", box.ID)
	}
	if _, err := cluster.Call(ctx, c.cluster, box.NodeID, cluster.AgentClient.Kill, &agentv1.KillRequest{Id: string(box.ID), Reason: reason, Generation: box.Generation}); err != nil {
		return fmt.Errorf("kill sandbox %s: %w", box.ID, err)
	}
	c.cluster.Tombstone(box.ID, reason)
	c.cluster.Orphans.Ended(box.ID)
	return c.preventRecovery(ctx, box.ID)
}

// preventRecovery withdraws the replicas of a sandbox's pause and of its recovery point.
func (c *Manager) preventRecovery(ctx context.Context, id types.SandboxID) error {
	if err := c.cluster.WithdrawReplicas(ctx, id); err != nil {
		return err
	}
	return c.cluster.Points.Delete(ctx, id)
}

// isStuck reports whether a sandbox is in an abandoned move, or its placement and the index name different nodes.
func isStuck(cl *cluster.Cluster, box types.Sandbox) bool {
	if cl.Limits.Standalone || box.State.Ended() {
		return false // a standalone node does not resolve moves
	}
	p, ok := cl.Records.Placement(box.ID)
	return box.State == types.StateMigrating || ok && !p.Ended && p.Node != box.NodeID
}

// KillAt kills a sandbox's copy on a node. Errors: those of the node.
func (c *Manager) KillAt(ctx context.Context, node types.NodeID, id types.SandboxID) error {
	resp, err := cluster.Call(ctx, c.cluster, node, cluster.AgentClient.Kill, &agentv1.KillRequest{Id: string(id), Reason: cluster.KillReason})
	c.cluster.Nodes.UpdateLoad(node, resp.GetLoad())
	return err
}
