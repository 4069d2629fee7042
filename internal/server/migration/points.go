package migration

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// A recovery point is replicated like the checkpoint of a paused sandbox, but gets a point record. Nothing is recovered from that while the
// guest may run. The record is promoted to a replica record once its node has left the cluster, or responds that it no longer has the
// guest. The sandbox then arrives on another node, still ended.

// recordOf returns the record that names a sandbox's newest copies.
func (v *copyView) recordOf(id types.SandboxID) types.Replica {
	if r, ok := v.records[id]; ok {
		return r
	}
	return v.points[id].Replica
}

// pointRecords plans the upkeep and the promotion of point records.
func (p *copyPlan) pointRecords() {
	for id, r := range p.points {
		if kind := p.pointJob(id, &r); kind != "" {
			p.add(Job{kind: kind, replica: r.Replica})
		}
	}
}

// pointJob returns the job that a point record needs, or "".
func (p *copyPlan) pointJob(id types.SandboxID, r *cluster.PointRecord) jobKind {
	box, indexed := p.sandbox(id)
	replica, replicated := p.records[id]
	home := p.node(p.homeOf(id))
	dead := home == nil || home.ready && (!indexed || box.Gone())
	switch {
	case p.restoring, replicated && replica.Sandbox != nil:
	case replicated, box.State == types.StateDeleted, dead && !p.hasCopy(&r.Replica):
		return jobDeletePoint
	case dead, home.ready && home.leaving && box.AwaitsRecovery() && p.isStored(new(box.AtRecoveryPoint())):
		return jobPromotePoint
	case indexed && (r.Unsaved || !sameSettings(&box, r.Sandbox)):
		return jobSavePoint
	}
	return ""
}

// hasCopy reports whether a node or the bucket may still have the checkpoint of a record.
func (p *copyPlan) hasCopy(r *types.Replica) bool {
	return r.Bucket && p.limits.Bucket || slices.ContainsFunc(r.Holders, func(id types.NodeID) bool {
		n := p.node(id)
		return n != nil && n.holds(r.Checkpoint)
	})
}

// sameSettings compares the condition and the settings that a recovery must not revert, and that can change while a sandbox runs.
func sameSettings(a, b *types.Sandbox) bool {
	return a.AwaitsRecovery() == b.AwaitsRecovery() && a.Interrupted == b.Interrupted && a.AutoPause == b.AutoPause && a.AllowInternet == b.AllowInternet && a.EndAt.IsZero() == b.EndAt.IsZero() &&
		reflect.DeepEqual(a.Egress, b.Egress) && reflect.DeepEqual(a.Metadata, b.Metadata) && slices.Equal(a.Volumes, b.Volumes)
}

// isSuperseded reports whether a node has a newer recorded recovery point than the checkpoint.
func (p *copyPlan) isSuperseded(n *nodeView, checkpoint string) bool {
	id, _ := wire.ParsePauseID(checkpoint)
	r, ok := p.points[id]
	_, has := n.replicas[r.Checkpoint]
	return ok && has && !r.Unsaved && isOlder(checkpoint, r.Checkpoint)
}

// isOlder reports whether a checkpoint precedes another of the same sandbox.
func isOlder(checkpoint, than string) bool {
	_, a := wire.ParsePauseID(checkpoint)
	_, b := wire.ParsePauseID(than)
	return a < b
}

// withCurrentSettings returns a point record with the settings and the generation from the index, if it has the sandbox.
func (mg *Migrator) withCurrentSettings(r types.Replica) types.Replica {
	if box, ok := mg.cluster.Index.Get(r.ID); ok && box.Generation >= r.Sandbox.Generation && box.State != types.StateDeleted {
		if box.Gone() { // its node has lost the point too, and so has not decided whether it returns
			box.State, box.Cause = r.Sandbox.State, r.Sandbox.Cause
		}
		box.RecoveryPoint = r.Sandbox.RecoveryPoint
		r.Sandbox = &box
	}
	r.Generation, r.Home = r.Sandbox.Generation, mg.cluster.HomeOf(r.ID)
	return r
}

// publishPoint stores a point record, unless that of a newer point exists.
func (mg *Migrator) publishPoint(ctx context.Context, r types.Replica) error {
	return mg.cluster.Points.Update(ctx, r.ID, func(old cluster.PointRecord) *types.Replica {
		if _, indexed := mg.cluster.Index.Get(r.ID); !indexed || old.ID != "" && isOlder(r.Checkpoint, old.Checkpoint) {
			return nil
		}
		old.Generation = r.Generation // a point stays the same while the sandbox's generation rises
		mergeCopies(&r, &old.Replica)
		r.MayRun = old.MayRun
		r = mg.withCurrentSettings(r)
		return &r
	})
}

// deletePoint deletes a point record that the planner has found obsolete.
func (mg *Migrator) deletePoint(ctx context.Context, r types.Replica) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil
	}
	defer release()
	box, _ := mg.cluster.Index.Get(r.ID)
	_, replicated := mg.cluster.Records.Replica(r.ID)
	removed := !mg.cluster.Nodes.Has(mg.cluster.HomeOf(r.ID))
	if !replicated && !removed && box.ID != "" && !box.State.Ended() {
		return nil // it has resumed since the plan
	}
	if err := mg.cluster.Points.Delete(ctx, r.ID); err != nil || replicated {
		return err
	}
	if removed {
		mg.cluster.Tombstone(r.ID, "its node was removed from the cluster")
	}
	mg.cluster.Orphans.Ended(r.ID)
	return nil
}

// promotePoint permits the recovery of a sandbox from its point record. Errors: ErrConflict if a node may still have the sandbox.
func (mg *Migrator) promotePoint(ctx context.Context, r types.Replica) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil
	}
	defer release()
	_, err := mg.promoteLocked(ctx, r.ID)
	return err
}

// promoteLocked is promotePoint for a caller that holds the sandbox's lock. It returns the replica record.
func (mg *Migrator) promoteLocked(ctx context.Context, id types.SandboxID) (r types.Replica, err error) {
	current, ok := mg.cluster.Points.Get(id)
	if !ok || mg.cluster.Index.IsDeleted(id) || mg.cluster.Records.KillPending(id) || len(mg.cluster.Orphans.Of(id)) > 0 {
		return r, errdefs.Conflictf("sandbox %s was killed, or a node has a copy from a move", id)
	}
	r = mg.withCurrentSettings(current.Replica)
	if mg.cluster.Nodes.Has(r.Home) {
		box, known, err := mg.getFromNode(ctx, id, r.Home)
		switch {
		case err != nil:
			return r, err
		case box.Recoverable() && box.RecoveryPoint.Checkpoint == r.Checkpoint:
			r.Sandbox = &box
		case known && (!box.Gone() || box.State == types.StateDeleted):
			return r, errdefs.Conflictf("sandbox %s is %s on node %s", id, box.State, r.Home)
		}
		r.Generation, r.MayRun = max(r.Generation, box.Generation), false
	}
	r.MadeOn, r.At = r.MadeOn.WithGPUs(r.Sandbox.Resources), time.Now().UTC()
	if err := mg.cluster.Placements.CreateReplica(ctx, r); err != nil {
		return r, errors.Join(err, mg.cluster.ReloadReplica(ctx, id))
	}
	mg.cluster.Records.SetReplica(id, &r)
	return r, nil
}
