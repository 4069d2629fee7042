package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Receive admits a sandbox from another node and fetches its state. After an error, nothing of the sandbox remains on this node.
func (a *Agent) Receive(ctx context.Context, req *agentv1.ReceiveRequest) (*agentv1.ReceiveResponse, error) {
	if err := a.CheckServer(); err != nil && req.GetParcel() == nil {
		return nil, err
	}
	r, err := a.mover.receivedRecord(ctx, req)
	if err == nil {
		err = a.checkSandbox(r.Project, r.Engine)
	}
	if err != nil {
		return nil, err
	}
	startedAt := time.Now()
	in, err := a.mover.admitReceived(journal.WithReservation(ctx, req.GetReservation()), r)
	if err != nil {
		return nil, err
	}
	moved, err := a.mover.receive(ctx, in, sourcesOf(req), req.GetParcel().GetSandbox().GetGeneration())
	a.release(in)
	if err != nil {
		a.log.WarnContext(ctx, "sandbox not received", slog.String("op", "receive"), slog.String("sandbox_id", string(in.id)),
			slog.Duration("after", time.Since(startedAt)), slog.Any("err", err))
		return nil, err
	}
	rec := in.record()
	a.log.InfoContext(ctx, "sandbox received", slog.String("op", "receive"), slog.String("sandbox_id", string(in.id)),
		slog.Int64("bytes", moved), slog.Duration("after", time.Since(startedAt)))
	return &agentv1.ReceiveResponse{Sandbox: wire.SandboxToWire(&rec.Sandbox), Load: a.Load(), MovedBytes: moved}, nil
}

// receivedRecord returns the record of the incoming sandbox. If the request has only a checkpoint ID, it fetches the checkpoint first,
// because the sandbox's settings come with it.
func (mv *mover) receivedRecord(ctx context.Context, req *agentv1.ReceiveRequest) (*journal.Record, error) {
	if req.GetParcel() != nil {
		return mv.fromMoveManifest(req.GetParcel(), req.GetGeneration())
	}
	id := req.GetCheckpointId()
	p, err := mv.artifacts.StoredParcel(id)
	if isNotFound(err) {
		// A recovery may use the reserve.
		if _, _, err := mv.artifacts.Transfers.Checkpoint(diskclaim.Without(ctx), id, sourcesOf(req), true); err != nil {
			return nil, err
		}
		p, err = mv.artifacts.StoredParcel(id)
	}
	if err != nil {
		return nil, err
	}
	if got := p.GetCheckpoint().GetId(); got != id {
		return nil, errdefs.Invalidf("the parcel of checkpoint %s names a different checkpoint, %.80q", id, got)
	}
	if req.GetLost() != nil {
		return mv.fromRecoveryPoint(p, req)
	}
	if latest := req.GetLatest(); latest != nil {
		latest.Generation, p.Sandbox = p.GetSandbox().GetGeneration(), latest
	}
	return mv.fromMoveManifest(p, req.GetGeneration())
}

// admitReceived admits an incoming sandbox and returns its instance with op held. If the same generation was received before, it returns
// the existing instance.
func (mv *mover) admitReceived(ctx context.Context, r *journal.Record) (*instance, error) {
	if in, ok := mv.get(r.ID); ok {
		if err := in.lock(ctx, opMove); err != nil {
			return nil, err
		}
		switch have := in.record(); {
		case have.State == types.StateMigrating && have.Received && have.Generation == r.Generation && mv.has(in):
			return in, nil
		case (!have.State.Ended() || have.Recoverable() && have.Generation > r.Generation) && mv.has(in):
			mv.release(in)
			return nil, errdefs.Conflictf("sandbox %s is already on node %s: it is %s, with generation %d", r.ID, mv.node, have.State, have.Generation)
		}
		mv.release(in)
	}
	if err := mv.checkNotEvacuating(); err != nil {
		return nil, err
	}
	var in *instance
	err := mv.pools.withCapacity(ctx, r.Held(), func() error {
		got, err := mv.journal.Receive(ctx, *r)
		if err != nil {
			return err
		}
		in = newInstance(&got)
		in.tryLock(opMove) // no other goroutine has it yet
		mv.add(in)
		return nil
	})
	return in, err
}

// receive fetches a sandbox's image and its guest or checkpoint. departed is the sandbox's generation on the source node.
//
// Preconditions: the caller holds in.op.
func (mv *mover) receive(ctx context.Context, in *instance, from transfer.Sources, departed int64) (moved int64, err error) {
	r := in.record()
	if r.Last.Sequence > 0 {
		return 0, nil // received before
	}
	ctx, done := in.interruptible(ctx)
	defer done()
	ctx, release := mv.disk.WithClaim(ctx, r.Project)
	defer release()
	moved, err = mv.fetchFor(ctx, &r, from)
	if err == nil && isLiveMove(&r) {
		moved, err = mv.loadGuest(ctx, in, departed, from.Peers)
	}
	if err == nil {
		r, at := in.record(), now()
		r.Append(journal.Line{Time: at, Level: "info", Message: "sandbox received from another node"})
		err = mv.put(ctx, in, r, journal.Change{Type: "received", Time: at, Sandbox: r.Sandbox})
	}
	if err == nil {
		mv.indexKey(in)
		return moved, nil
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	mv.retryLater(ctx, in, mv.abortReceive(ctx, in))
	return moved, fmt.Errorf("receive sandbox %s: %w", in.id, err)
}

// fetchFor fetches the image, the sentry and the checkpoint of a sandbox, as far as it needs them and the node lacks them.
func (mv *mover) fetchFor(ctx context.Context, r *journal.Record, from transfer.Sources) (moved int64, err error) {
	mv.artifacts.Holds.Hold(r.ImageDigest) // waits for an eviction that has not seen the sandbox
	defer mv.artifacts.Holds.Release(r.ImageDigest)
	if im, err := mv.images.Get(ctx, r.ImageDigest); err != nil || im.Damaged {
		if moved, err = mv.artifacts.Transfers.Image(ctx, r.ImageDigest, "", from); err != nil {
			return moved, err
		}
	}
	if isLiveMove(r) {
		n, err := mv.artifacts.Transfers.Sentry(ctx, r.GVisor(), from)
		return moved + n, err
	}
	m, err := mv.saves.Get(r.Checkpoint)
	if isNotFound(err) {
		var n int64
		from.Project = r.Project.String()
		m, n, err = mv.artifacts.Transfers.Checkpoint(ctx, r.Checkpoint, from, false)
		moved += n
	}
	switch {
	case err != nil:
		return moved, err
	case m.SandboxID != r.ID || m.ImageDigest != r.ImageDigest:
		return moved, errdefs.Invalidf("checkpoint %s belongs to sandbox %s with image %s, not to %s with %s", m.ID, m.SandboxID, m.ImageDigest, r.ID, r.ImageDigest)
	}
	return moved, nil
}

// abortReceive cleans up after a failed Receive.
//
// Preconditions: the caller holds in.op.
func (mv *mover) abortReceive(ctx context.Context, in *instance) error {
	r := in.record()
	if err := mv.guests.clear(context.WithoutCancel(ctx), in); err != nil {
		in.setNeedsCleanup(true)
		return err
	}
	mv.dropFetched(ctx, &r)
	return nil
}

// dropFetched deletes the checkpoint of a dropped copy, unless the node already had it as a replica. It must run before the drop is
// reported, because the server may then place a replica here.
func (mv *mover) dropFetched(ctx context.Context, r *journal.Record) {
	if r.Checkpoint == "" {
		mv.wakeReconciler() // its image may have lost its last user
		return
	}
	if m, err := mv.saves.Get(r.Checkpoint); err != nil || m.Replica && r.Received {
		return
	}
	if err := mv.saves.Remove(r.Checkpoint); err != nil { // the next process retries
		mv.log.WarnContext(ctx, "checkpoint not deleted", slog.String("checkpoint_id", r.Checkpoint), slog.Any("err", err))
	}
	mv.wakeReconciler() // an image may have lost its last user
}

// Forget deletes a stale copy of a sandbox, or the replica of another node's checkpoint.
func (a *Agent) Forget(ctx context.Context, req *agentv1.ForgetRequest) (*agentv1.ForgetResponse, error) {
	if id := req.GetReplica(); id != "" {
		if err := a.artifacts.ForgetReplica(ctx, id); err != nil {
			return nil, fmt.Errorf("forget replica %.80s: %w", id, err)
		}
		a.wakeReconciler() // its image may have lost its last user
	}
	if in, ok := a.get(types.SandboxID(req.GetId())); ok {
		if err := a.mover.forgetCopy(ctx, in, req.GetBelow()); err != nil {
			return nil, err
		}
	}
	return &agentv1.ForgetResponse{Load: a.Load()}, nil
}

func (mv *mover) forgetCopy(ctx context.Context, in *instance, below int64) error {
	if r := in.record(); r.State == types.StateMigrating && (below == 0 || r.Generation < below) {
		in.interrupt(errdefs.Unavailablef("the move of sandbox %s to node %s was canceled", in.id, mv.node))
	}
	if err := in.lock(ctx, opCleanup); err != nil {
		return err
	}
	defer mv.release(in)
	switch r := in.record(); {
	case r.Last.Type == "killed" && r.Last.Sequence > mv.journal.Totals().Acknowledged:
		// After a success, the server would ignore the kill, and a recovered copy would remain.
		return errdefs.Unavailablef("node %s has not reported the kill of sandbox %s yet", mv.node, in.id)
	case r.Gone() || !mv.has(in):
		return nil
	case below > 0 && r.Generation >= below:
		return errdefs.Conflictf("sandbox %s has generation %d on node %s, which is not below %d: it was not deleted", in.id, r.Generation, mv.node, below)
	case below == 0 && r.State != types.StateMigrating:
		return errdefs.Conflictf("sandbox %s is %s on node %s: only a migrating copy can be deleted without a generation", in.id, r.State, mv.node)
	}
	if err := mv.dropCopy(ctx, in); err != nil {
		return fmt.Errorf("forget sandbox %s: %w: try again: %w", in.id, errdefs.ErrUnavailable, err)
	}
	return nil
}

// dropCopy deletes everything that the node has of a sandbox. It deletes the record before the checkpoint, because recovery finds an
// orphaned checkpoint without it.
//
// Preconditions: the caller holds in.op.
func (mv *mover) dropCopy(ctx context.Context, in *instance) error {
	ctx = context.WithoutCancel(ctx)
	in.nextIncarnation()
	if err := mv.guests.free(ctx, in); err != nil {
		return err
	}
	r := in.record()
	r.NodeID = mv.node
	last := []journal.Change{{Type: "forgotten", Time: now(), Sandbox: r.Sandbox}}
	undo := in.handOver(&r, last)
	if err := mv.journal.Release(ctx, in.id, last[0]); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		undo()
		return err
	}
	mv.dropFetched(ctx, &r)
	mv.dropLater(r.RecoveryPoint.Checkpoint)
	mv.wakeReporters()
	mv.drop(in)
	mv.log.InfoContext(ctx, "sandbox copy deleted", slog.String("op", "forget"), slog.String("sandbox_id", string(in.id)),
		slog.Int64("generation", r.Generation))
	return nil
}
