package agent

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Arrive activates a received sandbox on this node.
func (a *Agent) Arrive(ctx context.Context, req *agentv1.ArriveRequest) (*agentv1.ArriveResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err == nil {
		err = a.mover.arrive(ctx, in, req.GetGeneration(), req.GetPaused())
	}
	if err != nil {
		a.log.WarnContext(ctx, "sandbox arrival failed", slog.String("op", "arrive"), slog.String("sandbox_id", req.GetId()), slog.Any("err", err))
		return nil, err
	}
	r := in.record()
	return &agentv1.ArriveResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

func (mv *mover) arrive(ctx context.Context, in *instance, generation int64, paused bool) error {
	if err := in.lock(ctx, opMove); err != nil {
		return err
	}
	defer mv.release(in)
	r := in.record()
	moving := r.State == types.StateMigrating
	switch {
	case !moving && r.Generation > generation && !r.Gone():
		return nil // repeated request
	case !mv.has(in):
		return mv.errForgotten(in)
	case !moving || !r.Received:
		return in.stateError(&r)
	case r.Generation != generation:
		return otherGeneration(&r.Sandbox, generation)
	}
	if r.GuestLost {
		return mv.arriveLost(ctx, in)
	}
	if paused {
		r.Interrupted = r.Interrupted || r.WasRunning
		return mv.finishMovePaused(ctx, in, r, "arrived")
	}
	return mv.resumeHere(ctx, in, "arrived")
}

// Return cancels the move of a departed sandbox, which stays on this node.
func (a *Agent) Return(ctx context.Context, req *agentv1.ReturnRequest) (*agentv1.ReturnResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err == nil {
		err = a.mover.returnSandbox(ctx, in, req.GetGeneration())
	}
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.ReturnResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

func (mv *mover) returnSandbox(ctx context.Context, in *instance, generation int64) error {
	if r := in.record(); isLiveMove(&r) {
		in.interrupt(errdefs.Unavailablef("the move of sandbox %s was canceled, and it stays on node %s", in.id, mv.node))
	}
	if err := in.lock(ctx, opMove); err != nil {
		return err
	}
	defer mv.release(in)
	r := in.record()
	switch {
	case !mv.has(in):
		return mv.errForgotten(in)
	case r.State.Ended():
		return in.stateError(&r)
	case r.State != types.StateMigrating && r.Generation >= generation:
		return nil // repeated request
	case r.State != types.StateMigrating:
		return otherGeneration(&r.Sandbox, generation)
	case r.Received:
		return errdefs.Conflictf("sandbox %s was received by node %s from another node: it cannot return, only arrive or be forgotten", in.id, mv.node)
	case generation > 0 && generation <= r.Generation:
		return otherGeneration(&r.Sandbox, generation)
	}
	if generation > 0 {
		r.Generation = generation - 1 // resumeHere adds the final increment
		in.set(&r)
	}
	return mv.resumeHere(ctx, in, "returned")
}

// resumeHere completes a move on this node. The sandbox gets the state that it had when it departed, unless its timeout expired during the
// move. The caller cannot cancel it. After an error the sandbox is still migrating, except that a received sandbox that was to run is
// deleted, so that nothing it did here takes effect.
//
// Preconditions: the caller holds in.op.
func (mv *mover) resumeHere(ctx context.Context, in *instance, change string) error {
	startedAt := time.Now()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), in.saveTimeout(mv.cfg.CreateTimeout))
	defer cancel()
	r := in.record()
	received := r.Received
	switch over := !r.EndAt.IsZero() && !r.EndAt.After(now()) && !r.IdleTimeout; {
	case !r.WasRunning, over && r.AutoPause:
		if r.WasRunning {
			r.Cause = types.CauseTimeout
		}
		err := mv.finishMovePaused(ctx, in, r, change)
		if isNotFound(err) && isLiveMove(&r) && !received {
			return mv.loseGuest(ctx, in)
		}
		return err
	case over:
		r.Received = false
		in.set(&r)
		return mv.guests.stop(ctx, in, timedOut(expiryReason(&r)))
	}
	err := mv.thawMoved(ctx, in)
	if err == nil {
		r.Resolvers = in.record().Resolvers
		in.reopen()
		err = mv.saver.putRestored(ctx, in, r, change)
	}
	mv.metrics.saved(change, err, startedAt)
	switch {
	case err != nil && received:
		mv.retryLater(ctx, in, mv.dropCopy(ctx, in))
	case isNotFound(err):
		return mv.loseGuest(ctx, in)
	}
	if err != nil {
		return fmt.Errorf("resume sandbox %s after its move: %w", in.id, asUnavailable(err))
	}
	mv.log.InfoContext(ctx, "sandbox moved", slog.String("op", change), slog.String("sandbox_id", string(in.id)), slog.Duration("after", time.Since(startedAt)))
	return nil
}

// loseGuest marks a departed sandbox as lost because its guest exited before it could return.
//
// Preconditions: the caller holds in.op.
func (mv *mover) loseGuest(ctx context.Context, in *instance) error {
	return mv.guests.markLost(ctx, in, "the sandbox's process exited during a move")
}

// removeGuest removes the guest and the network of a sandbox that moves as a checkpoint or is about to be paused.
//
// Preconditions: the caller holds in.op.
func (mv *mover) removeGuest(ctx context.Context, in *instance) error {
	err := mv.saver.stopGuest(context.WithoutCancel(ctx), in)
	if err == nil {
		in.setNetwork(journal.Network{})
	}
	return err
}

// finishMovePaused completes a move on this node and leaves the sandbox paused. After a live move it saves the guest first. The guest is
// authoritative until the journal records the pause.
func (mv *mover) finishMovePaused(ctx context.Context, in *instance, r journal.Record, change string) (err error) {
	if isLiveMove(&r) {
		if r, err = mv.saveLiveMove(ctx, in, r); err != nil {
			return err
		}
		r.PausedAt = now()
		defer func() {
			if err == nil {
				mv.retryLater(ctx, in, mv.saver.stopGuest(ctx, in))
			}
		}()
	} else if err := mv.removeGuest(ctx, in); err != nil {
		return err
	}
	return mv.apply(ctx, in, r, transition{to: types.StatePaused, event: change, line: changeMessages[change]})
}

// recoverMoving recovers a sandbox that was migrating when the previous process exited. Only the server can decide which node owns it.
//
// Preconditions: the caller holds in.op.
func (mv *mover) recoverMoving(ctx context.Context, in *instance, running bool) error {
	r := in.record()
	if r.Received && r.Last.Sequence == 0 {
		return mv.abortReceive(ctx, in) // never reported to a server
	}
	if isLiveMove(&r) {
		return mv.recoverLiveMove(ctx, in, running)
	}
	if err := mv.removeGuest(ctx, in); err != nil {
		return err
	}
	_, err := mv.saves.Get(r.Checkpoint)
	switch {
	case err == nil:
		return nil
	case r.Received: // the source node still has it
		return mv.dropCopy(ctx, in)
	}
	return mv.guests.markLost(ctx, in, fmt.Sprintf("the checkpoint for the sandbox's move is missing or damaged: %v", err))
}

// remind reports a sandbox to the server again if it is still migrating after its deadline.
//
// Preconditions: the caller holds in.op.
func (mv *mover) remind(ctx context.Context, in *instance) error {
	r, at := in.record(), now()
	if r.State != types.StateMigrating || r.Deadline.After(at) {
		return nil
	}
	r.Deadline = at.Add(r.Resources.SaveTimeout(moveDeadline))
	change := "departed"
	if r.Received {
		change = "received"
	}
	mv.log.WarnContext(ctx, "sandbox move is past its deadline, waiting for the server", slog.String("sandbox_id", string(in.id)), slog.Bool("received", r.Received))
	return mv.put(ctx, in, r, journal.Change{Type: change, Time: at, Sandbox: r.Sandbox})
}

// reconcileMoving cleans up the leftover guest of a migrating sandbox, and reminds the server once the deadline has passed.
//
// Preconditions: the caller holds in.op.
func (mv *mover) reconcileMoving(ctx context.Context, in *instance) error {
	if in.needsCleanup() {
		if err := mv.removeGuest(ctx, in); err != nil {
			return err
		}
	}
	if r := in.record(); r.Received && r.Last.Sequence == 0 {
		return mv.abortReceive(ctx, in)
	}
	return mv.remind(ctx, in)
}
