package migration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// runPendingKill executes a pending kill on the reachable copies of a sandbox. Once every node that may have the authoritative copy has
// responded, it deletes all records except the list of stale nodes.
func (mg *Migrator) runPendingKill(ctx context.Context, k types.KillIntent) error {
	release, ok := mg.cluster.Locks.Try(k.ID)
	if !ok {
		return nil // it is being moved; the next round finds it on the target
	}
	defer release()
	if err := mg.cluster.Points.Delete(ctx, k.ID); err != nil {
		return err
	}
	reached, all := mg.killTargets(k)
	for _, node := range reached {
		if err := mg.killCopy(ctx, k.ID, node); err != nil {
			return err
		}
	}
	if !all {
		return nil
	}
	if r, ok := mg.cluster.Records.Replica(k.ID); ok { // even during a recovery, whose copy was just killed
		if err := mg.cluster.Placements.RemoveReplica(ctx, r); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return errors.Join(fmt.Errorf("delete the replica record of sandbox %s: %w", k.ID, err), mg.cluster.ReloadReplica(ctx, k.ID))
		}
		mg.cluster.Records.SetReplica(k.ID, nil)
	}
	err := mg.cluster.ChangePlacement(ctx, k.ID, func(p *types.Placement) bool { p.Ended = true; return len(p.Stale) > 0 })
	if err != nil {
		return err
	}
	// An older report must not revive the sandbox, even if this server never indexed it.
	now := time.Now()
	mg.cluster.Tombstone(k.ID, cluster.KillReason)
	mg.cluster.Index.Apply(&cluster.Entry{Final: true, Sandbox: types.Sandbox{ID: k.ID, NodeID: k.Node, State: types.StateDeleted, Reason: cluster.KillReason, EndedAt: now.UTC()}}, now)
	if err := mg.cluster.Placements.DeleteKillIntent(ctx, k.ID); err != nil {
		return fmt.Errorf("delete the pending kill of sandbox %s: %w", k.ID, err)
	}
	mg.cluster.Records.SetKill(k.ID, nil)
	return nil
}

// killTargets returns the ready nodes on which to kill a sandbox. all is true if they include every node that may have the authoritative copy.
// Otherwise only nodes with a reported orphan are returned.
func (mg *Migrator) killTargets(k types.KillIntent) (reached []types.NodeID, all bool) {
	wanted := []types.NodeID{k.Node}
	if p, ok := mg.cluster.Records.Placement(k.ID); ok && p.Node != k.Node {
		wanted = append(wanted, p.Node)
	}
	all = true
	for _, node := range wanted {
		if _, known := mg.cluster.Nodes.Record(node); known && !mg.cluster.Nodes.IsReady(node) {
			all = false
		}
	}
	for _, one := range mg.cluster.Orphans.Of(k.ID) {
		wanted = append(wanted, one.Sandbox.NodeID)
		if !all {
			reached = append(reached, one.Sandbox.NodeID)
		}
	}
	if all {
		reached = wanted
	}
	slices.Sort(reached)
	return slices.DeleteFunc(slices.Compact(reached), func(n types.NodeID) bool { return !mg.cluster.Nodes.IsReady(n) }), all
}
