package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// publishReplicas stores the replica record of a paused sandbox. It first tells the node to resume the sandbox only with a server's
// permission. Errors: ErrConflict if the sandbox has changed since it was copied.
func (mg *Migrator) publishReplicas(ctx context.Context, r types.Replica) error {
	wait, stop := context.WithTimeout(ctx, mg.cluster.Limits.CallDeadline)
	defer stop()
	release, err := mg.cluster.Locks.Acquire(wait, r.ID)
	if err != nil {
		return errdefs.Conflictf("sandbox %s is in use", r.ID)
	}
	defer release()
	box, ok := mg.cluster.Index.Get(r.ID)
	if !ok || box.State != types.StatePaused || box.Generation != r.Generation || box.NodeID != r.Home {
		return errdefs.Conflictf("sandbox %s changed while its checkpoint was being replicated", r.ID)
	}
	if mg.cluster.Records.Elsewhere(r.ID, r.Home) { // the index names the old node until a recovery has finished
		return errdefs.Conflictf("sandbox %s is being recovered on another node", r.ID)
	}
	agent, err := mg.cluster.Agent(r.Home)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, mg.cluster.Limits.CallDeadline)
	defer cancel()
	_, err = agent.Guard(ctx, &agentv1.GuardRequest{Id: string(r.ID), Generation: r.Generation, Guarded: true})
	if err = wire.FromNode(r.Home, err); errors.Is(err, errdefs.ErrConflict) { // a node does not report a failed resume
		_, _ = mg.cluster.Refresh(ctx, cluster.Handle{Sandbox: box, Agent: agent}) // the job is retried
	}
	if err != nil {
		return fmt.Errorf("node %s: guard sandbox %s: %w", r.Home, r.ID, err)
	}
	if _, pausing := wire.ParsePauseID(r.Checkpoint); box.Generation > pausing+1 {
		r.Latest = &box
	}
	if r, err = mg.storeReplica(ctx, r); err != nil {
		reloadErr := mg.cluster.ReloadReplica(ctx, r.ID)
		if _, stored := mg.cluster.Records.Replica(r.ID); !stored && !errors.Is(err, errdefs.ErrConflict) {
			// A write that timed out can still commit. This entry makes a resume delete the record.
			r.Holders, r.Bucket = nil, false
			mg.cluster.Records.SetReplica(r.ID, &r)
		}
		return errors.Join(fmt.Errorf("record the replicas of sandbox %s: %w", r.ID, err), reloadErr)
	}
	mg.cluster.Records.SetReplica(r.ID, &r)
	mg.cluster.Emit(ctx, cluster.Event{Type: "replicated", NodeID: r.Home, SandboxID: r.ID, Message: "its checkpoint was replicated to " + mg.describeReplicas(&r)})
	return nil
}

// storeReplica updates or creates a record, and returns what it has written.
func (mg *Migrator) storeReplica(ctx context.Context, r types.Replica) (types.Replica, error) {
	if old, had := mg.cluster.Records.Replica(r.ID); had {
		merged := r
		mergeCopies(&merged, &old)
		// The store lacks a record whose creation has timed out. Memory must retain it, because that write can still commit.
		if err := mg.cluster.Placements.UpdateReplica(ctx, old, merged); !errors.Is(err, errdefs.ErrNotFound) {
			return merged, err
		}
	}
	return r, mg.cluster.Placements.CreateReplica(ctx, r)
}

// mergeCopies adds the copies that a concurrent job has recorded for the same pause.
func mergeCopies(r, recorded *types.Replica) {
	if recorded.Generation == r.Generation && recorded.Checkpoint == r.Checkpoint {
		r.Bucket, r.Sealed = r.Bucket || recorded.Bucket, r.Sealed || recorded.Sealed
		r.Holders = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.Holders, recorded.Holders))))
	}
}

// describeReplicas describes where a sandbox's replicas are.
func (mg *Migrator) describeReplicas(r *types.Replica) string {
	all := make([]string, 0, len(r.Holders)+1)
	for _, h := range r.Holders {
		all = append(all, "node "+mg.cluster.Nodes.NameOf(h))
	}
	if r.Bucket {
		all = append(all, "the bucket")
	}
	return strings.Join(all, ", ")
}

// recoverSandbox recovers a paused sandbox of a lost node on the node to.
func (mg *Migrator) recoverSandbox(ctx context.Context, r types.Replica, to types.NodeID) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil // another operation holds the lock; the next round sees its result
	}
	defer release()
	return mg.recoverLocked(ctx, r, to)
}

// recoverLocked is recoverSandbox for a caller that holds the sandbox's lock.
func (mg *Migrator) recoverLocked(ctx context.Context, r types.Replica, to types.NodeID) error {
	if mg.cluster.Records.KillPending(r.ID) {
		return nil
	}
	if box, ok := mg.cluster.Index.Get(r.ID); ok && !r.Returning && box.Generation > r.Generation && box.Checkpoint != r.Checkpoint {
		return mg.cluster.WithdrawReplicas(ctx, r.ID) // the sandbox has run since: this replica would lose its writes
	}
	next := r
	next.Home, next.Generation, next.Returning = to, r.Generation+1, true
	next.Holders = slices.DeleteFunc(slices.Clone(r.Holders), func(n types.NodeID) bool { return n == to })
	p, _ := mg.cluster.Records.Placement(r.ID)
	next.Generation = max(next.Generation, p.Generation+1) // p.Generation is 0 without a placement
	at := types.Placement{ID: r.ID, Node: to, Generation: next.Generation}
	at.AddStale(r.Home)
	if err := mg.commitRecovery(ctx, r, next, at); err != nil {
		return err
	}
	return mg.restoreReplica(ctx, next)
}

// commitRecovery replaces a replica record and the sandbox's placement in one transaction. After an error it reloads both,
// because the transaction may have committed.
func (mg *Migrator) commitRecovery(ctx context.Context, old, next types.Replica, at types.Placement) error {
	if err := mg.cluster.Placements.MoveReplica(ctx, old, next, at); err != nil {
		return errors.Join(fmt.Errorf("recover sandbox %s: %w", old.ID, err), mg.cluster.ReloadReplica(ctx, old.ID), mg.cluster.ReloadPlacement(ctx, old.ID))
	}
	mg.cluster.Records.SetReplica(old.ID, &next)
	return mg.cluster.ReloadPlacement(ctx, old.ID)
}

// finishRecovery completes an interrupted recovery on the sandbox's new node.
func (mg *Migrator) finishRecovery(ctx context.Context, r types.Replica) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil
	}
	defer release()
	if current, ok := mg.cluster.Records.Replica(r.ID); !ok || !current.Same(r) {
		return nil // the record changed after the job was planned
	}
	return mg.restoreReplica(ctx, r)
}

// revertRecovery returns a sandbox to a node that had it before, after the recovery has lost its target and every replica.
// Errors: ErrConflict if no online node has the sandbox in the record's checkpoint.
func (mg *Migrator) revertRecovery(ctx context.Context, r types.Replica) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil
	}
	defer release()
	p, _ := mg.cluster.Records.Placement(r.ID)
	for _, node := range p.Stale {
		if !mg.cluster.Nodes.IsReporting(node) || mg.cluster.Records.KillPending(r.ID) {
			continue
		}
		box, known, err := mg.getFromNode(ctx, r.ID, node)
		if err == nil && known && !box.Received && box.Checkpoint == r.Checkpoint && (box.State == types.StatePaused || box.State == types.StateMigrating) {
			return mg.revertTo(ctx, r, &box, p.Generation)
		}
	}
	return errdefs.Conflictf("no online node has checkpoint %s of sandbox %s", r.Checkpoint, r.ID)
}

// revertTo assigns the sandbox to the node that has box. A node raises a generation only when a sandbox returns from a move, so
// the sandbox departs first. If the last step fails, runReconcile completes it.
func (mg *Migrator) revertTo(ctx context.Context, r types.Replica, box *types.Sandbox, placed int64) error {
	agent, err := mg.cluster.Agent(box.NodeID)
	if err != nil {
		return err
	}
	if box.State == types.StatePaused {
		if _, err := agent.Depart(ctx, &agentv1.DepartRequest{Id: string(r.ID)}); err != nil {
			return fmt.Errorf("revert the recovery of sandbox %s: %w", r.ID, wire.FromNode(box.NodeID, err))
		}
	}
	next := r
	next.Home, next.Returning, next.Holders = box.NodeID, false, nil
	next.Generation = max(placed, box.Generation) + 2 // above the generation after a departure here, or an arrival at the target
	at := types.Placement{ID: r.ID, Node: next.Home, Generation: next.Generation}
	at.AddStale(r.Home)
	if err := mg.commitRecovery(ctx, r, next, at); err != nil {
		return err
	}
	return mg.returnToSource(ctx, r.ID, next.Home, next.Generation)
}

// restoreReplica restores a sandbox on its new node, from a replica or the bucket. The sandbox stays paused, and is unprotected until it is
// replicated again.
func (mg *Migrator) restoreReplica(ctx context.Context, r types.Replica) error {
	agent, err := mg.cluster.Agent(r.Home)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, moveDeadline)
	defer cancel()
	if err := mg.cluster.Fetch(ctx, r.Home, &agentv1.FetchRequest{ImageDigest: r.ImageDigest, TemplateId: string(r.TemplateID)}); err != nil {
		mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "image of a lost sandbox not fetched", slog.String("sandbox_id", string(r.ID)), cluster.NodeAttr(r.Home), cluster.ErrAttr(err))
	}
	box, indexed := mg.cluster.Index.Get(r.ID)
	req := &agentv1.ReceiveRequest{CheckpointId: r.Checkpoint, Bucket: r.Bucket, Sealed: r.Sealed, Generation: r.Generation, Keys: mg.cluster.CopyKeys(r.Checkpoint, r.ImageDigest)}
	if r.Sandbox != nil {
		req.Lost, req.StayEnded = wire.SandboxToWire(onArrival(&r)), true
	}
	if indexed && box.State == types.StatePaused && box.Checkpoint == r.Checkpoint {
		req.Latest = wire.SandboxToWire(&box)
	} else if r.Latest != nil {
		req.Latest = wire.SandboxToWire(r.Latest)
	}
	for _, h := range r.Holders {
		req.Peers = append(req.Peers, mg.cluster.Nodes.Peer(h))
	}
	if !indexed || box.NodeID != r.Home || box.Generation < r.Generation {
		if err := mg.receiveReplica(ctx, agent, &r, req); err != nil {
			return fmt.Errorf("recover sandbox %s on node %s: %w", r.ID, r.Home, err)
		}
		if _, err = mg.arrive(ctx, r.ID, r.Home, r.Generation); err != nil {
			return err
		}
		if r.Sandbox == nil { // the node reports the return to a recovery point
			mg.cluster.Emit(ctx, cluster.Event{Type: "recovered", NodeID: r.Home, SandboxID: r.ID, Message: mg.recoveryCause(box.NodeID)})
		}
	}
	mg.Replication.drop(r.Home, r.Checkpoint)
	if err := mg.cluster.Placements.RemoveReplica(ctx, r); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return errors.Join(err, mg.cluster.ReloadReplica(ctx, r.ID))
	}
	mg.cluster.Records.SetReplica(r.ID, nil)
	return mg.cluster.Points.Delete(ctx, r.ID)
}

// receiveReplica has a node receive a sandbox, unless it has done so, and checks the description that the former node stored with it.
func (mg *Migrator) receiveReplica(ctx context.Context, agent agentv1connect.AgentServiceClient, r *types.Replica, req *agentv1.ReceiveRequest) error {
	resp, err := agent.Receive(ctx, req)
	box := resp.GetSandbox()
	if errors.Is(wire.FromNode(r.Home, err), errdefs.ErrConflict) {
		var got *agentv1.GetResponse
		got, err = agent.Get(ctx, &agentv1.GetRequest{Id: string(r.ID)})
		box = got.GetSandbox()
	}
	if err != nil || r.Project == "" { // records before 0.4 name no project
		return wire.FromNode(r.Home, err)
	}
	return mg.cluster.CheckParcel(box, r.ID, types.ParseProject(r.Project))
}

// recoveryCause describes why a paused sandbox was recovered away from a node.
func (mg *Migrator) recoveryCause(from types.NodeID) string {
	if mg.cluster.Nodes.IsEvacuating(from) {
		return "recovered from a replica because its node was evacuated"
	}
	return "recovered from a replica after its node was lost"
}

// RecoverAll recovers the paused sandboxes of a node on other nodes, and completes the recoveries from it that have started. It returns an
// error for each sandbox that has a replica but cannot be recovered now.
func (mg *Migrator) RecoverAll(ctx context.Context, node types.NodeID) error {
	view, err := mg.copyView(ctx, time.Now())
	if err != nil {
		return err
	}
	plan := copyPlan{copyView: view}
	for i := range view.nodes {
		n := &view.nodes[i]
		n.lost, n.ready = n.lost || n.id == node, n.ready && n.id != node
	}
	view.skip = func(string) bool { return false }
	var errs []error
	for _, r := range view.records {
		if box, _ := mg.cluster.Index.Get(r.ID); r.Home == node || box.NodeID == node { // the index names the old node until a recovery has finished
			errs = append(errs, mg.recoverFrom(ctx, &plan, node, r.ID))
		}
	}
	return errors.Join(errs...)
}

// recoverFrom waits for the replication job that may be working on a sandbox, and does what remains of its recovery.
func (mg *Migrator) recoverFrom(ctx context.Context, plan *copyPlan, node types.NodeID, id types.SandboxID) error {
	release, err := mg.cluster.Locks.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	switch r, ok := mg.cluster.Records.Replica(id); {
	case !ok, mg.cluster.Records.KillPending(id), r.Home != node && !r.Returning:
		return nil
	case r.Home != node:
		err = mg.restoreReplica(ctx, r)
	default:
		to := plan.newHome(r)
		if to == nil {
			return errdefs.Unavailablef("sandbox %s has replicas, but no node can recover it", id)
		}
		err = mg.recoverLocked(ctx, r, to.id)
	}
	if p, ok := mg.cluster.Records.Placement(id); ok && err == nil && mg.cluster.Nodes.IsReady(node) {
		mg.forgetCopy(ctx, id, node, p.Generation)
	}
	return err
}
