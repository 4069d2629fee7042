package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// minRecoveryGap is the least time between two automatic recoveries from a crash. The point itself may lead to the crash.
	minRecoveryGap = 5 * time.Minute
	// verifyBudget limits how long the checksums of a point may delay a recovery, and with it the start of the node.
	verifyBudget = 10 * time.Second
)

// checkPoint removes the recovery point from the record of a stopping sandbox, unless the sandbox can return to it.
func (gs *guests) checkPoint(ctx context.Context, r *journal.Record, final types.SandboxState) error {
	id := r.RecoveryPoint.Checkpoint
	if id == "" {
		return nil
	}
	if final != types.StateDeleted {
		_, err := gs.saves.Get(id)
		if err == nil {
			return nil
		}
		gs.log.WarnContext(ctx, "recovery point is unusable", slog.String("sandbox_id", string(r.ID)), slog.Any("err", err))
	}
	if err := gs.saves.Remove(id); err != nil {
		return fmt.Errorf("delete the recovery point of sandbox %s: %w", r.ID, err)
	}
	r.RecoveryPoint = types.RecoveryPoint{}
	return nil
}

// isDamaged verifies a checkpoint. It leaves to the scrubber what it cannot read in time.
func (gs *guests) isDamaged(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, verifyBudget)
	defer cancel()
	err := gs.saves.Verify(ctx, id)
	if err != nil && ctx.Err() != nil {
		gs.saves.Suspect(id)
	}
	return errors.Is(err, checkpoint.ErrDamaged)
}

// returnToPoint makes a sandbox paused at its recovery point. With resume, the server runs it again, unless its timeout would have paused it
// by now, or the point is damaged. watchDamage then has it replaced like any damaged pause.
//
// Preconditions: the caller holds in.op, and there is no guest.
func (gs *guests) returnToPoint(ctx context.Context, in *instance, r journal.Record, cause string, resume bool) error {
	damaged := gs.isDamaged(ctx, r.RecoveryPoint.Checkpoint)
	if resume && damaged {
		resume, cause = false, cause+"; it was not resumed, because the point is damaged"
	}
	at, from := now(), r.RecoveryPoint.At
	expired := !r.EndAt.IsZero() && !r.EndAt.After(at) && !r.IdleTimeout
	r.Checkpoint, r.PausedKind, r.PausedBytes = r.RecoveryPoint.Checkpoint, r.RecoveryPoint.Kind, r.RecoveryPoint.Bytes
	r.PausedAt, r.RecoveredAt, r.RecoveredFrom, r.Interrupted = at, at, from, resume && (!expired || !r.AutoPause)
	if expired { // its user could not extend the timeout while it was gone
		r.EndAt = at.Add(max(r.WakeTimeout(), time.Minute))
	}
	r.Reason = fmt.Sprintf("returned to its recovery point of %s: %s", from.Format(time.RFC3339), cause)
	r.Cause, r.PauseReason, r.Damaged, r.Guarded = types.CauseRecovery, r.Reason, damaged, false
	if version, _ := gs.checkpointVersion(r.Checkpoint); version != "" {
		r.EngineVersion = version
	}
	if err := gs.apply(ctx, in, r, transition{to: types.StatePaused, at: at, event: "recovered", level: "warn", line: "sandbox " + r.Reason}); err != nil {
		return err
	}
	in.nextIncarnation()
	in.resetBackoff()
	gs.log.WarnContext(ctx, "sandbox returned to its recovery point", slog.String("sandbox_id", string(in.id)), slog.Time("point", from), slog.String("cause", cause))
	return nil
}

// RecoverSandbox returns a lost or failed sandbox to its recovery point, and leaves it paused.
func (a *Agent) RecoverSandbox(ctx context.Context, req *agentv1.RecoverSandboxRequest) (*agentv1.RecoverSandboxResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx, opRecovery)
	}
	if err != nil {
		return nil, err
	}
	defer a.release(in)
	switch r := in.record(); {
	case r.State == types.StateDeleted:
		err = in.stateError(&r)
	case !r.Recoverable():
		err = errdefs.Conflictf("sandbox %s is %s, and has no recovery point to return to", in.id, r.State)
	default:
		err = a.guests.returnToPoint(context.WithoutCancel(ctx), in, r, r.Reason, r.Interrupted)
	}
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.RecoverSandboxResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// expirePoint deletes a lost or failed sandbox that was not recovered in time.
//
// Preconditions: the caller holds in.op.
func (a *Agent) expirePoint(ctx context.Context, in *instance) error {
	r := in.record()
	if now().Before(r.EndedAt.Add(types.RecoveryPeriod)) {
		return nil // it was recovered, and has failed again
	}
	return a.markDeleted(ctx, in, r, journal.Ending{State: types.StateDeleted, Reason: "its recovery point has expired", Type: "recovery_expired"})
}

// fromRecoveryPoint builds the record of an incoming sandbox whose guest is dead. The request has its latest settings, such as its outbound rules.
func (mv *mover) fromRecoveryPoint(p *agentv1.Parcel, req *agentv1.ReceiveRequest) (*journal.Record, error) {
	lost := req.GetLost()
	if size := p.GetSandbox().GetResources(); size != nil { // the point may precede a resize
		lost.Resources = size
	}
	p.Sandbox = lost
	r, err := mv.fromMoveManifest(p, req.GetGeneration())
	if err != nil {
		return nil, err
	}
	r.GuestLost, r.PausedAt = true, wire.TimeFromWire(lost.GetRecoveryPoint().GetAt())
	r.Ending, r.EndedAt = journal.Ending{State: types.StateLost, Reason: lost.GetReason(), Type: "arrived"}, wire.TimeFromWire(lost.GetEndedAt())
	if lost.GetState() == agentv1.State_STATE_FAILED {
		r.Ending.State = types.StateFailed
	}
	if r.EndedAt.IsZero() && !r.Interrupted {
		r.Ending.Type = "lost"
	}
	return r, nil
}

// arriveLost takes over a sandbox from fromRecoveryPoint, as if its guest had died here.
//
// Preconditions: the caller holds in.op.
func (mv *mover) arriveLost(ctx context.Context, in *instance) error {
	r := in.record()
	r.RecoveryPoint = r.PausePoint()
	e := r.Ending // empty in a record that 0.4 has written
	r.Reason, r.EndedAt = e.Reason, cmp.Or(r.EndedAt, now())
	return mv.apply(ctx, in, r, transition{to: cmp.Or(e.State, types.StateLost), event: cmp.Or(e.Type, "lost"), line: "its recovery point arrived from another node"})
}

// timeLeft returns the lifetime that an interrupted sandbox had left.
func timeLeft(r *journal.Record) lifetime {
	const least = 10 * time.Second // for its user to extend the timeout
	if r.IdleTimeout {
		return lifetime{forever: r.EndAt.IsZero(), timeout: r.Timeout}
	}
	return lifetime{forever: r.EndAt.IsZero(), timeout: max(r.EndAt.Sub(r.PausedAt), least)}
}
