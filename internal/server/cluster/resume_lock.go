package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// LockForResume prevents a recovery on another node while the sandbox's node resumes it. It holds the sandbox's lock until release
// is called, and deletes its replica record. It waits for a move or a recovery in progress, and updates h to the new node.
// Errors: ErrUnavailable if a recovery cannot finish now.
func (c *Cluster) LockForResume(ctx context.Context, h *Handle) (release func(), err error) {
	for {
		release, err = c.Locks.Acquire(ctx, h.Sandbox.ID)
		if err != nil {
			return nil, err
		}
		box, known := c.Index.Get(h.Sandbox.ID)
		r, _ := c.Records.Replica(h.Sandbox.ID)
		if !r.Returning && (!known || box.NodeID == h.Sandbox.NodeID && box.State != types.StateMigrating) {
			break
		}
		release()
		if r.Returning && (!c.Nodes.IsReady(r.Home) || !retry.Wait(ctx, pollInterval)) {
			return nil, c.recovering(h.Sandbox.ID, r.Home)
		}
		if *h, err = c.Resolve(ctx, h.Sandbox.ID); err != nil {
			return nil, err
		}
	}
	switch {
	case c.Records.IsLostAtHome(h.Sandbox.ID):
		err = errdefs.Unavailablef("sandbox %s is being recovered because node %s lost it; retry later", h.Sandbox.ID, h.Sandbox.NodeID)
	case h.Sandbox.State == types.StatePaused && c.Nodes.IsEvacuating(h.Sandbox.NodeID): // the node would reject the resume
		err = errdefs.Unavailablef("sandbox %s is paused while node %s is evacuated or shut down; retry once it is back, or run `cloister node uncordon %[2]s`", h.Sandbox.ID, c.Nodes.NameOf(h.Sandbox.NodeID))
	case c.Records.Elsewhere(h.Sandbox.ID, h.Sandbox.NodeID):
		err = c.recovering(h.Sandbox.ID, c.HomeOf(h.Sandbox.ID))
	default:
		r, _ := c.Records.Replica(h.Sandbox.ID)
		if err = c.WithdrawReplicas(ctx, h.Sandbox.ID); err == nil {
			c.Points.retain(r)
		}
	}
	if err != nil {
		release()
		return nil, err
	}
	h.Locked = true
	return release, nil
}

func (c *Cluster) recovering(id types.SandboxID, on types.NodeID) error {
	return errdefs.Unavailablef("sandbox %s is being recovered on node %s; retry later", id, c.Nodes.NameOf(on))
}

// WithdrawReplicas deletes a paused sandbox's replica record by compare-and-swap, so that no other node can recover it. The caller must
// hold the sandbox's lock. Errors: ErrUnavailable if a recovery is in progress or the store is not responding.
func (c *Cluster) WithdrawReplicas(ctx context.Context, id types.SandboxID) error {
	r, ok := c.Records.Replica(id)
	if !ok {
		return nil
	}
	if r.Returning {
		return errdefs.Unavailablef("sandbox %s is being recovered on node %s; retry later", id, r.Home)
	}
	err := c.Placements.RemoveReplica(ctx, r)
	switch {
	case err == nil, errors.Is(err, errdefs.ErrNotFound):
		c.Records.SetReplica(id, nil)
		return nil
	case errors.Is(err, errdefs.ErrConflict):
		return errors.Join(errdefs.Unavailablef("sandbox %s is being recovered by another server; retry later", id), c.ReloadReplica(ctx, id))
	}
	return fmt.Errorf("delete the replica record of sandbox %s: %w", id, err)
}

// ReloadReplica reads a sandbox's replica record from the store into memory.
func (c *Cluster) ReloadReplica(ctx context.Context, id types.SandboxID) error {
	all, err := c.Placements.Replicas(ctx)
	if err != nil {
		return fmt.Errorf("read replica records: %w", err)
	}
	i := slices.IndexFunc(all, func(r types.Replica) bool { return r.ID == id })
	if i < 0 {
		c.Records.SetReplica(id, nil)
		return nil
	}
	c.Records.SetReplica(id, &all[i])
	return nil
}
