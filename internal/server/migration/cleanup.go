package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// deleteRecords deletes the records of an ended sandbox. The placement remains while a node may have a stale copy.
func (mg *Migrator) deleteRecords(ctx context.Context, id types.SandboxID) error {
	box, ok := mg.cluster.Index.Get(id)
	if ok && (!box.State.Ended() || box.State != types.StateDeleted && (box.Recoverable() || mg.cluster.Points.Has(id))) {
		return nil // it can still return
	}
	err := errors.Join(mg.cluster.WithdrawReplicas(ctx, id), mg.cluster.Points.Delete(ctx, id))
	if _, ok := mg.cluster.Records.Placement(id); ok && err == nil {
		err = mg.cluster.ChangePlacement(ctx, id, func(p *types.Placement) bool {
			p.Ended = true
			return len(p.Stale) > 0
		})
	}
	if err != nil {
		mg.cluster.Orphans.Ended(id) // retry later
	}
	return err
}

// Ending is a node's report that a sandbox has ended.
type Ending struct {
	ID   types.SandboxID
	Node types.NodeID
	// Killed means that a client killed it.
	Killed bool
}

// RecordEnded persists the end of sandboxes before their report is acknowledged, so that they cannot be recovered afterwards. If a sandbox
// was killed on a disconnected node and recovered elsewhere meanwhile, the recovered copy is killed too.
func (mg *Migrator) RecordEnded(ctx context.Context, all []Ending) error {
	for _, e := range all {
		if !mg.cluster.Records.Elsewhere(e.ID, e.Node) {
			if err := mg.deleteRecords(ctx, e.ID); err != nil {
				return err
			}
			continue
		}
		p, _ := mg.cluster.Records.Placement(e.ID)
		if !e.Killed || !slices.Contains(p.Stale, e.Node) || mg.cluster.Records.KillPending(e.ID) || mg.cluster.Index.IsDeleted(e.ID) {
			continue // ignore a node that has handed the sandbox over
		}
		k := types.KillIntent{ID: e.ID, Node: p.Node, At: time.Now().UTC()}
		why := fmt.Sprintf("killed on node %s while it was disconnected from the server", mg.cluster.Nodes.NameOf(e.Node))
		if err := mg.cluster.PutKill(ctx, k, why, why+"; the recovered copy on node "+mg.cluster.Nodes.NameOf(p.Node)+" is killed too"); err != nil {
			return err
		}
	}
	return nil
}

// forgetStale deletes the stale copies on reachable nodes, once the authoritative copy is confirmed.
func (mg *Migrator) forgetStale(ctx context.Context, p types.Placement) error {
	release, ok := mg.cluster.Locks.Try(p.ID)
	if !ok {
		return nil // the target of a move in progress is not stale
	}
	defer release()
	if p, ok = mg.cluster.Records.Placement(p.ID); !ok || !p.Ended && !mg.confirmed(p) {
		return nil
	}
	below := int64(math.MaxInt64) // delete every generation
	if box, ok := mg.cluster.Index.Get(p.ID); ok && !p.Ended {
		below = max(p.Generation, box.Generation)
	}
	var errs []error
	for _, node := range p.Stale {
		_, known := mg.cluster.Nodes.Record(node)
		switch {
		case !known: // it was removed from the cluster
			errs = append(errs, mg.DropStale(ctx, p.ID, node))
		case mg.cluster.Nodes.IsReporting(node): // wait for its full report, which may include a kill
			errs = append(errs, mg.forgetAt(ctx, p.ID, node, below))
		}
	}
	return errors.Join(errs...)
}

// confirmed reports whether the index has the live copy that a placement names.
func (mg *Migrator) confirmed(p types.Placement) bool {
	box, ok := mg.cluster.Index.Get(p.ID)
	return ok && box.NodeID == p.Node && box.Generation >= p.Generation && box.State != types.StateMigrating && (!box.State.Ended() || box.AwaitsRecovery())
}

// hasLiveCopy reports whether a node has a live copy of a sandbox.
func (mg *Migrator) hasLiveCopy(ctx context.Context, id types.SandboxID, at types.NodeID) (bool, error) {
	box, known, err := mg.getFromNode(ctx, id, at)
	return known && !box.State.Ended(), err
}

// knows reports whether a node has a sandbox, even one that ended recently.
func (mg *Migrator) knows(ctx context.Context, id types.SandboxID, at types.NodeID) (bool, error) {
	_, known, err := mg.getFromNode(ctx, id, at)
	return known, err
}

// getFromNode queries a node for a sandbox.
func (mg *Migrator) getFromNode(ctx context.Context, id types.SandboxID, at types.NodeID) (box types.Sandbox, known bool, err error) {
	resp, err := cluster.Call(ctx, mg.cluster, at, cluster.AgentClient.Get, &agentv1.GetRequest{Id: string(id)})
	if errors.Is(err, errdefs.ErrNotFound) {
		return box, false, nil
	}
	if err != nil {
		return box, false, err
	}
	box, err = wire.SandboxFromWire(at, resp.GetSandbox())
	return box, err == nil, err
}

// recheck checks whether the local node still has a sandbox that a full report omitted. The report may predate the sandbox.
func (mg *Migrator) recheck(ctx context.Context, id types.SandboxID, at types.NodeID) error {
	there, err := mg.hasLiveCopy(ctx, id, at)
	if err != nil || there {
		return err
	}
	now := time.Now()
	mg.cluster.Index.Change(id, now, func(e *cluster.Entry) bool {
		if e.Sandbox.NodeID != at || e.Sandbox.State == types.StateDeleted {
			return false
		}
		e.Sandbox = cluster.AsDeleted(&e.Sandbox)
		e.Sandbox.EndedAt = now.UTC()
		return true
	})
	return nil
}

// killCopy removes a node's copy of a deleted sandbox, in any state.
func (mg *Migrator) killCopy(ctx context.Context, id types.SandboxID, at types.NodeID) error {
	err := mg.sandboxes.KillAt(cluster.Confirmed(ctx), at, id)
	if errors.Is(err, errdefs.ErrConflict) { // the copy is left over from a move, and only this code resolves it
		return mg.forgetAt(ctx, id, at, 0)
	}
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	mg.cluster.Orphans.Resolve(id, at)
	return mg.DropStale(ctx, id, at)
}

// forgetCopy deletes a node's stale copy. A failure is only logged: the reconciler retries, based on the placement and the node's reports.
func (mg *Migrator) forgetCopy(ctx context.Context, id types.SandboxID, at types.NodeID, below int64) {
	err := mg.forgetAt(ctx, id, at, below)
	if err != nil {
		mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "stale sandbox copy not deleted yet", slog.String("sandbox_id", string(id)), cluster.NodeAttr(at), cluster.ErrAttr(err))
	}
}

func (mg *Migrator) forgetAt(ctx context.Context, id types.SandboxID, at types.NodeID, below int64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), mg.cluster.Limits.CallDeadline)
	defer cancel()
	resp, err := cluster.Send(cluster.Confirmed(ctx), mg.cluster, at, cluster.AgentClient.Forget, &agentv1.ForgetRequest{Id: string(id), Below: below})
	if err != nil {
		return err
	}
	mg.cluster.Nodes.UpdateLoad(at, resp.GetLoad())
	mg.cluster.Orphans.Resolve(id, at)
	return mg.DropStale(ctx, id, at)
}

// DropStale records in a placement that a node no longer has a copy. A placement without stale nodes is deleted if the sandbox has ended or
// is on the node that created it.
func (mg *Migrator) DropStale(ctx context.Context, id types.SandboxID, at types.NodeID) error {
	if p, ok := mg.cluster.Records.Placement(id); !ok || !slices.Contains(p.Stale, at) {
		return nil
	}
	return mg.cluster.ChangePlacement(ctx, id, func(p *types.Placement) bool {
		p.DropStale(at)
		return len(p.Stale) > 0 || !p.Ended && p.Node != id.Node()
	})
}
