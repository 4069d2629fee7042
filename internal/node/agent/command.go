package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const maxReasonBytes = 500

func isNotFound(err error) bool { return errors.Is(err, errdefs.ErrNotFound) }

// Get returns a sandbox, including one that stopped recently.
func (a *Agent) Get(_ context.Context, req *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.GetResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// Kill stops a sandbox and frees its resources.
func (a *Agent) Kill(ctx context.Context, req *agentv1.KillRequest) (*agentv1.KillResponse, error) {
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	reason := req.GetReason()
	if reason == "" {
		reason = "killed by request"
	}
	e := journal.Ending{State: types.StateDeleted, Reason: fmt.Sprintf("%.*s", maxReasonBytes, reason), Type: "killed"}
	if req.GetTimedOut() {
		e.Type = "timed_out"
		if err := errors.Join(a.checkExpired(ctx, in), a.checkIdle(ctx, in)); err != nil {
			return nil, err
		}
	}
	if err := a.kill(ctx, in, e, req.GetGeneration()); err != nil {
		return nil, err
	}
	return &agentv1.KillResponse{Load: a.Load()}, nil
}

// kill stops a sandbox. It returns ErrNotFound if the sandbox has already stopped, and ErrConflict if it is migrating or has another
// generation.
func (a *Agent) kill(ctx context.Context, in *instance, e journal.Ending, generation int64) error {
	if generation == 0 && in.inTransition() {
		in.interrupt(errdefs.Unavailablef("sandbox %s is being stopped: %s", in.id, e.Reason))
	}
	if err := in.lock(ctx, opStop); err != nil {
		return err
	}
	defer a.release(in)
	r := in.record()
	if r.State.Ended() {
		return errors.Join(errdefs.NotFoundf("sandbox %s is %s: %s", in.id, r.State, stopReason(&r)), a.markDeleted(ctx, in, r, e))
	}
	if r.State == types.StateMigrating {
		return in.stateError(&r)
	}
	if err := checkGeneration(&r.Sandbox, generation); err != nil {
		return err
	}
	if err := a.guests.stop(ctx, in, e); err != nil {
		a.retryLater(ctx, in, err)
		return fmt.Errorf("stop sandbox %s: %w: the node will retry: %w", in.id, errdefs.ErrUnavailable, err)
	}
	return nil
}

// markDeleted marks a failed or lost sandbox as deleted, so that servers stop listing it.
//
// Preconditions: the caller holds in.op.
func (a *Agent) markDeleted(ctx context.Context, in *instance, r journal.Record, e journal.Ending) error {
	if r.State == types.StateDeleted || !a.has(in) {
		return nil
	}
	r.Reason = e.Reason
	err := a.apply(ctx, in, r, transition{to: e.State, event: e.Type})
	if isNotFound(err) { // deleted concurrently
		return nil
	}
	return err
}

// SetTimeout changes when a sandbox expires.
func (a *Agent) SetTimeout(ctx context.Context, req *agentv1.SetTimeoutRequest) (*agentv1.SetTimeoutResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	t := lifetime{forever: req.GetTimeout() == nil, extendOnly: req.GetExtendOnly(), generation: req.GetGeneration()}
	if !t.forever {
		if t.timeout, err = fromWireTimeout(req.GetTimeout()); err != nil {
			return nil, err
		}
	}
	if err := a.setExpiry(ctx, in, &t); err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.SetTimeoutResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// lifetime is the requested lifetime of a sandbox.
type lifetime struct {
	timeout    time.Duration
	forever    bool
	extendOnly bool
	generation int64 // 0 means any
}

// end returns the expiry time for a lifetime that starts at the given time. Zero means never.
func (t *lifetime) end(at time.Time) time.Time {
	if t.forever {
		return time.Time{}
	}
	return at.Add(t.timeout)
}

func (a *Agent) setExpiry(ctx context.Context, in *instance, t *lifetime) error {
	if err := in.lock(ctx, opUpdate); err != nil {
		return err
	}
	defer a.release(in)
	r, end := in.record(), t.end(now())
	switch {
	case r.State == types.StateMigrating:
		return in.stateError(&r)
	case r.State != types.StateRunning || !in.alive():
		return errdefs.NotFoundf("sandbox %s is %s: %s", in.id, r.State, stopReason(&r))
	}
	if err := checkGeneration(&r.Sandbox, t.generation); err != nil {
		return err
	}
	if r.CreditFreeze(now()); r.EndAt.Equal(end) || t.extendOnly && !later(end, r.EndAt) {
		return nil
	}
	immediate := t.timeout == 0 && !t.forever
	in.setExpireNow(immediate)
	if r.EndAt = end; !immediate { // an immediate expiry keeps the previous timeout, for use after a pause and resume
		r.Timeout = t.timeout
	}
	return a.apply(ctx, in, r, transition{event: "timeout_set"})
}

// later reports whether expiry x is after expiry y. Zero means never.
func later(x, y time.Time) bool {
	if x.IsZero() || y.IsZero() {
		return x.IsZero() && !y.IsZero()
	}
	return x.After(y)
}
