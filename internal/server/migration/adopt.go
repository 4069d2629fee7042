package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// adoptUnrecorded adopts a copy on a node that no record names, if the recorded node does not have the sandbox. That happens when the store is
// restored from a backup older than a move. It waits while the recorded node is offline or a replica record exists, unless the
// restored record is older than the copy. During a restore it does not wait with a running copy, because that is never a stale one.
func (mg *Migrator) adoptUnrecorded(ctx context.Context, claimed *types.Sandbox) error {
	home := mg.cluster.HomeOf(claimed.ID)
	if mg.cluster.Restoring.Load() && claimed.State == types.StateRunning && mg.isSilent(home) {
		return mg.adoptFromSilent(ctx, claimed)
	}
	if r, copied := mg.cluster.Records.Replica(claimed.ID); copied {
		if !mg.cluster.Restoring.Load() || claimed.Generation <= r.Generation || !mg.cluster.Records.IsLostAtHome(claimed.ID) {
			return nil
		}
		if err := mg.cluster.WithdrawReplicas(ctx, claimed.ID); err != nil {
			return err
		}
	}
	if _, known := mg.cluster.Nodes.Record(home); known {
		if !mg.cluster.Nodes.IsReady(home) {
			return nil
		}
		there, err := mg.hasLiveCopy(ctx, claimed.ID, home)
		if err != nil {
			return err
		}
		if there {
			return mg.forgetAt(ctx, claimed.ID, claimed.NodeID, claimed.Generation+1)
		}
	}
	mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "the only copy of a sandbox is on a node that no record names; adopting it", slog.String("sandbox_id", string(claimed.ID)),
		cluster.NodeAttr(claimed.NodeID), slog.Int64("generation", claimed.Generation))
	return mg.cluster.CommitPlacement(ctx, types.Placement{ID: claimed.ID, Node: claimed.NodeID, Generation: claimed.Generation})
}

// isSilent reports whether a node is in the cluster and not ready.
func (mg *Migrator) isSilent(node types.NodeID) bool {
	return mg.cluster.Nodes.Has(node) && !mg.cluster.Nodes.IsReady(node)
}

// adoptFromSilent adopts a copy that is newer than the restored records, without asking the recorded node. It requires the sandbox's lock.
func (mg *Migrator) adoptFromSilent(ctx context.Context, claimed *types.Sandbox) error {
	if r, copied := mg.cluster.Records.Replica(claimed.ID); copied && claimed.Generation <= r.Generation {
		return nil
	}
	if err := mg.cluster.WithdrawReplicas(ctx, claimed.ID); err != nil {
		return err
	}
	mg.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "a sandbox has moved since the backup; adopting it", slog.String("sandbox_id", string(claimed.ID)),
		cluster.NodeAttr(claimed.NodeID), slog.Int64("generation", claimed.Generation))
	next := types.Placement{ID: claimed.ID, Node: claimed.NodeID, Generation: claimed.Generation}
	next.AddStale(mg.cluster.HomeOf(claimed.ID))
	return mg.cluster.CommitPlacement(ctx, next)
}

// MovedFromSilent returns the newest running or paused copy of each sandbox that the records place on a silent node, and that another node
// has. A paused copy is stale if the silent node has recovered the sandbox.
func (mg *Migrator) MovedFromSilent() (out []types.Sandbox) {
	for id, copies := range mg.cluster.Orphans.BySandbox() {
		var at *types.Placement
		if p, ok := mg.cluster.Records.Placement(id); ok {
			at = &p
		}
		box := slices.MaxFunc(copies, func(a, b cluster.Orphan) int { return cmp.Compare(a.Sandbox.Generation, b.Sandbox.Generation) }).Sandbox
		settled := box.State == types.StateRunning || box.State == types.StatePaused
		if settled && mg.isSilent(mg.cluster.HomeOf(id)) && !mg.cluster.Records.KillPending(id) && mg.evaluate(at, &box, copies) == verdictClaim {
			out = append(out, box)
		}
	}
	return out
}

// AdoptMoved adopts the copies of MovedFromSilent that have moved from a node, or from any node if from is empty. The caller must have
// confirmed that those nodes are lost.
func (mg *Migrator) AdoptMoved(ctx context.Context, from types.NodeID) error {
	for _, box := range mg.MovedFromSilent() {
		if from != "" && mg.cluster.HomeOf(box.ID) != from {
			continue
		}
		release, err := mg.cluster.Locks.Acquire(ctx, box.ID)
		if err != nil {
			return err
		}
		if mg.isSilent(mg.cluster.HomeOf(box.ID)) { // otherwise the reconciler has adopted it, or can ask that node
			err = mg.adoptFromSilent(ctx, &box)
		}
		if release(); err != nil {
			return fmt.Errorf("adopt sandbox %s: %w", box.ID, err)
		}
	}
	return nil
}

// UnrecordedReplicas maps each replica that may be the only copy of a sandbox, and has no record, to a node that has it.
func (mg *Migrator) UnrecordedReplicas(ctx context.Context) (map[string]types.NodeID, error) {
	view, err := mg.copyView(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	return view.unrecordedReplicas(view.alive), nil
}

// unrecordedReplicas omits outdated replicas: those of a sandbox that is alive, or that has a recorded replica of a later generation.
func (v *copyView) unrecordedReplicas(alive func(types.SandboxID) bool) map[string]types.NodeID {
	needed, out := v.needed(), map[string]types.NodeID{}
	for i := range v.nodes {
		n := &v.nodes[i]
		for checkpoint, since := range n.replicas {
			id, generation := wire.ParsePauseID(checkpoint)
			if _, ok := needed[checkpoint]; !ok && !since.After(n.firstSeen) && !alive(id) && v.records[id].Generation <= generation {
				out[checkpoint] = n.id
			}
		}
	}
	return out
}

// AdoptReplica recovers the sandbox of an unrecorded replica on the node that has the replica. The caller must make sure that no silent node
// can have the sandbox. Errors: ErrConflict if the sandbox exists, ErrUnsupported if the replica does not describe its sandbox.
func (mg *Migrator) AdoptReplica(ctx context.Context, node types.NodeID, checkpoint string) error {
	ctx, cancel := context.WithTimeout(ctx, moveDeadline)
	defer cancel()
	resp, err := cluster.Send(ctx, mg.cluster, node, cluster.AgentClient.Fetch, &agentv1.FetchRequest{CheckpointId: checkpoint, Replica: true})
	if err != nil {
		return fmt.Errorf("read replica %s: %w", checkpoint, err)
	}
	box := resp.GetSandbox()
	id := types.SandboxID(box.GetId())
	if id == "" {
		return errdefs.Unsupportedf("replica %s on node %s has no description of its sandbox", checkpoint, mg.cluster.Nodes.NameOf(node))
	}
	if of, _ := wire.ParsePauseID(checkpoint); of != id || !mg.cluster.Nodes.RecordOf(node).Reach().Serves(types.ParseProject(box.GetProject())) {
		return errdefs.Deniedf("node %s may not have replica %s", mg.cluster.Nodes.NameOf(node), checkpoint)
	}
	if live, ok := mg.cluster.Index.Get(id); ok && !live.State.Ended() {
		return errdefs.Conflictf("sandbox %s is %s, so replica %s is outdated", id, live.State, checkpoint)
	}
	r := types.Replica{
		ID: id, Home: mg.cluster.HomeOf(id), Generation: box.GetGeneration(), Checkpoint: checkpoint, ImageDigest: box.GetImageDigest(),
		TemplateID: types.TemplateID(box.GetTemplateId()), Holders: []types.NodeID{node}, At: time.Now().UTC(), Engine: types.Engine(box.GetEngine()),
		Project: types.ParseProject(box.GetProject()).String(),
	}
	if err := mg.cluster.WithdrawReplicas(ctx, id); err != nil { // the record of an earlier pause
		return err
	}
	if err := mg.cluster.Placements.CreateReplica(ctx, r); err != nil {
		return errors.Join(err, mg.cluster.ReloadReplica(ctx, id))
	}
	mg.cluster.Records.SetReplica(id, &r)
	return mg.recoverSandbox(ctx, r, node)
}
