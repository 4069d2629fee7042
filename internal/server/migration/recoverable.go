package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// A recoverable sandbox has no guest, and only the server can give it one. It therefore moves as it would after the loss of its node: its
// point is replicated and promoted. It stays ended until package sandboxes brings it back.

// onArrival returns the sandbox of a promoted point record as its new node must record it.
func onArrival(r *types.Replica) *types.Sandbox {
	box := *r.Sandbox
	if box.ConvertLegacy(); box.AwaitsRecovery() {
		return &box
	}
	box.State, box.EndedAt = types.StateLost, time.Time{}
	box.Cause, box.Reason, box.Interrupted = types.CauseHostFailure, "its node was lost", box.Interrupted || box.RecoversAutomatically()
	if r.MayRun {
		box.Cause, box.Reason, box.Interrupted = types.CauseNodeRemoved, "its node was removed while it was down, and may still run it", false
	}
	return &box
}

// planRecoverable returns the nodes that can take over a recoverable sandbox. only is the target, or empty for any.
func (mg *Migrator) planRecoverable(ctx context.Context, box *types.Sandbox, only types.NodeID) ([]types.NodeID, error) {
	paused := box.AtRecoveryPoint()
	ask, err := mg.admission.MoveNeeds(ctx, &paused, false)
	if err != nil {
		return nil, tiedIfConflict(err)
	}
	ask.Only = cmp.Or(only, ask.Only)
	return mg.chooseTargets(box, &ask)
}

// MoveRecoverable moves a recoverable sandbox, with the local volumes that nothing else has mounted. The caller holds its lock.
// Errors: those of Move.
func (mg *Migrator) MoveRecoverable(ctx context.Context, box types.Sandbox, only types.NodeID) (types.Sandbox, error) {
	if _, promoted := mg.cluster.Records.Replica(box.ID); promoted {
		return box, errInProgress(box.ID)
	}
	targets, err := mg.planRecoverable(ctx, &box, only)
	if err != nil {
		return box, err
	}
	for _, to := range targets {
		if err = mg.copyPaused(ctx, Job{Node: to, box: box.AtRecoveryPoint()}); err != nil {
			continue
		}
		local := slices.DeleteFunc(mg.volumes.SingleNode(&box), func(v types.Volume) bool { return !v.NodeLocal() || v.Node != box.NodeID })
		_ = mg.volumes.MoveWith(ctx, local, nil, to) // a drain retries each one, and a recovery follows them
		if err = mg.handOverPoint(ctx, box.ID, to); err != nil {
			break
		}
		mg.emitMoved(ctx, box.ID, box.NodeID, to)
		return mg.cluster.Existing(ctx, box.ID)
	}
	return box, fmt.Errorf("move the recovery point of sandbox %s: %w", box.ID, err)
}

// handOverPoint assigns a recoverable sandbox to a node that has its point. The replication loop completes what an error leaves.
func (mg *Migrator) handOverPoint(ctx context.Context, id types.SandboxID, to types.NodeID) error {
	r, err := mg.promoteLocked(ctx, id)
	if err == nil {
		err = mg.recoverLocked(ctx, r, to)
	}
	if p, ok := mg.cluster.Records.Placement(id); ok && err == nil {
		mg.forgetCopy(ctx, id, r.Home, p.Generation)
	}
	if errors.Is(err, errdefs.ErrNotFound) { // that would mean a kill
		return errdefs.Unavailablef("%v", err)
	}
	return err
}

// RecordRemoval records in the point records of a node that is about to be removed whether its guests may still run.
func (mg *Migrator) RecordRemoval(ctx context.Context, node types.NodeID, mayRun bool) error {
	for id := range mg.cluster.Points.All() {
		err := mg.cluster.Points.Update(ctx, id, func(old cluster.PointRecord) *types.Replica {
			if old.ID == "" || mg.cluster.HomeOf(id) != node {
				return nil
			}
			r := mg.withCurrentSettings(old.Replica)
			if r.MayRun = mayRun; mayRun && !mg.cluster.Index.Has(id) { // it may have been recovered since the record was written
				r.Sandbox = new(r.Sandbox.AtRecoveryPoint())
			}
			return &r
		})
		if err != nil {
			return err
		}
	}
	return nil
}
