package agent

import (
	"context"
	"log/slog"
	"runtime"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/reconcile"
)

// maxRetryWait is the longest sleep of the loop. It is a safety net for missed wake-ups.
const maxRetryWait = time.Minute

// reconcile is the node's control loop. It observes the state, calls Plan and executes the actions.
func (a *Agent) reconcile(ctx context.Context) error {
	workers := make(chan struct{}, a.cfg.MaxStarting+4)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.wake:
		case <-timer.C:
		}
		a.syncClock(ctx)
		a.ReleaseBases(func() bool { return a.disk.Pressure() != "" })
		at := now()
		actions, next := reconcile.Plan(a.observe(at), at)
		for _, act := range actions {
			if !a.execute(ctx, act, workers) {
				break // no worker is free; the next one to finish wakes the loop
			}
		}
		a.metrics.reconciled.SetToCurrentTime()
		wait := maxRetryWait
		if !next.IsZero() {
			wait = min(wait, max(time.Millisecond, next.Sub(now())))
		}
		timer.Reset(wait)
	}
}

// observe returns the snapshot that Plan works on.
func (a *Agent) observe(at time.Time) *reconcile.State {
	l := a.journal.Totals()
	waiting, _ := a.guests.limiter.Waiting()
	c := &a.cfg
	s := &reconcile.State{
		ServerEnforcesUntil: a.serverEnforcesUntil(),
		Free:                l.Capacity.Sub(l.Allocated.Resources), Acknowledged: a.acked.Load(), Cordoned: a.cordoned.Load() || a.evacuating(), Waiting: waiting + a.pools.Waiting(),
		MaxFilling: max(1, runtime.GOMAXPROCS(0)/2), WarmBudget: l.Capacity.MemoryBytes / 2,
		WarmMin: c.WarmMin, WarmMax: c.WarmMax, WarmKeep: c.WarmKeep, WarmIdle: c.WarmIdle, Retention: c.Retention,
	}
	s.Garbage = a.artifacts.ObserveGarbage()
	s.Sandboxes = a.observeSandboxes(at)
	s.Pools, s.Sentries = a.pools.Observe(), a.guests.sentryPool.State()
	if len(s.Pools) > 0 || s.Sentries.Want > 0 || slices.ContainsFunc(s.Sandboxes, func(b reconcile.SandboxState) bool { return b.Resident }) {
		s.Pressure = a.memoryGauge.Now(at, c.MemoryPressure)
	}
	s.DiskFull = len(s.Pools) > 0 && a.disk.Pressure() != ""
	for i := range s.Pools {
		s.Filling += s.Pools[i].Filling
	}
	return s
}

func (in *instance) observe(idleCPU float64) reconcile.SandboxState {
	in.mu.Lock()
	defer in.mu.Unlock()
	r := &in.rec
	return reconcile.SandboxState{
		ID: in.id, State: r.State, Busy: len(in.op) > 0, Warm: r.Warm, Ready: r.Ready, Build: r.BuildID != "",
		AutoPause: r.AutoPause, Recoverable: r.Recoverable(), NeedsCleanup: in.dirty || r.KeepsGPUs(), Resident: in.resident != nil,
		Frozen: r.Frozen(), ExpireNow: in.expireNow, Idle: r.IdleTimeout, Open: len(in.conns) > 0 || in.isActiveLocked(idleCPU), Timeout: r.Timeout, UsedAt: in.usedAt,
		Deadline: r.Deadline, EndAt: r.EndAt, EndedAt: r.EndedAt, RetryAt: in.retryAt, Sequence: r.Last.Sequence,
	}
}

// execute starts an action in the background. It reports false if no worker is free.
func (a *Agent) execute(ctx context.Context, act reconcile.Action, workers chan struct{}) bool {
	switch act.Kind {
	case reconcile.ActionForget:
		if in, ok := a.get(act.ID); ok {
			a.forget(ctx, in)
		}
		return true
	case reconcile.ActionClosePool:
		a.pools.Close(act.Pool)
		return true
	case reconcile.ActionFill:
		return a.background(workers, func(ctx context.Context) { a.pools.fillOne(ctx, act.Pool) }, func() { a.pools.Filling(act.Pool) })
	case reconcile.ActionFreeImage:
		return a.background(workers, func(ctx context.Context) { a.artifacts.FreeImage(ctx, act.Image) }, nil)
	case reconcile.ActionPrestart:
		return a.background(workers, a.guests.sentryPool.Prestart, nil)
	case reconcile.ActionStopPrestarted:
		return a.background(workers, a.guests.sentryPool.StopAll, nil)
	case reconcile.ActionExpire, reconcile.ActionPause, reconcile.ActionRetry, reconcile.ActionEvict:
	}
	in, ok := a.get(act.ID)
	op := opCleanup
	if act.Kind == reconcile.ActionPause {
		op = opPause
	}
	if !ok || !in.tryLock(op) {
		return true // an operation is in flight; releasing op wakes the loop
	}
	done := a.background(workers, func(ctx context.Context) {
		defer a.release(in)
		a.retryLater(ctx, in, a.reconcileSandbox(ctx, in, act.Kind))
	}, nil)
	if !done {
		in.unlock()
	}
	return done
}

// background calls before and then runs f in a worker. It reports false if no worker is free.
func (a *Agent) background(workers chan struct{}, f func(context.Context), before func()) bool {
	select {
	case workers <- struct{}{}:
	default:
		return false
	}
	if before != nil {
		before()
	}
	return a.tasks.run(func(ctx context.Context) {
		defer a.wakeReconciler()
		defer func() { <-workers }()
		f(ctx)
	})
}

// reconcileSandbox executes an action on a sandbox, or finishes its interrupted transition.
//
// Preconditions: the caller holds in.op.
func (a *Agent) reconcileSandbox(ctx context.Context, in *instance, kind reconcile.ActionKind) error {
	if err := a.shiftExpiryLocked(ctx, in); err != nil { // the clock may have been stepped since the plan
		a.log.WarnContext(ctx, "sandbox timeout not adjusted", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
	r := in.record()
	switch {
	case r.Recoverable() && kind == reconcile.ActionExpire:
		return a.expirePoint(ctx, in)
	case r.State.Ended():
		return nil
	case kind == reconcile.ActionExpire:
		if r.State != types.StateRunning || r.EndAt.IsZero() || r.EndAt.After(now()) {
			return nil // paused, moved or extended in the meantime
		}
		return a.guests.stop(ctx, in, timedOut(expiryReason(&r)))
	case kind == reconcile.ActionPause:
		return a.saver.pauseExpired(ctx, in)
	case kind == reconcile.ActionEvict:
		if !r.Warm {
			return nil // claimed in the meantime
		}
		a.pools.forgetWarm(in)
		return a.guests.clear(ctx, in)
	case r.State == types.StateStopping:
		return a.guests.stop(ctx, in, r.Ending)
	case r.State == types.StatePausing:
		return a.saver.reconcilePausing(ctx, in)
	case r.State == types.StateResuming:
		return a.saver.reconcileResuming(ctx, in)
	case r.State == types.StatePaused:
		return a.saver.cleanUpGuest(ctx, in)
	case r.State == types.StateMigrating:
		return a.mover.reconcileMoving(ctx, in)
	case r.State == types.StateCreating && r.Warm && r.Ready:
		return nil // it has become usable
	case r.State == types.StateCreating:
		if _, known := a.get(in.id); known {
			return a.guests.clear(ctx, in)
		}
	}
	return nil
}

// forget deletes the record of a stopped sandbox.
func (a *Agent) forget(ctx context.Context, in *instance) {
	if !in.tryLock(opCleanup) {
		return
	}
	defer a.release(in)
	if err := a.journal.Forget(ctx, in.id); err != nil {
		a.log.WarnContext(ctx, "record not deleted", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		return
	}
	a.drop(in)
}
