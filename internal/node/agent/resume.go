package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// resumeAttempt is the outcome of a sandbox's last resume.
type resumeAttempt struct {
	number int
	err    error
}

// resumeSpec holds the options of a resume.
type resumeSpec struct {
	lifetime
	cold      bool
	autoPause *bool
	permitted bool // by the server, see Guard
	// interrupted resumes only an interrupted sandbox, with the time that it had left.
	interrupted  bool
	allowDamaged bool
	// pauseAgain is the record's PauseAgain.
	pauseAgain types.CheckpointKind
	// loss, if set, is why the node boots the sandbox although its memory was saved.
	loss error
}

// Resume resumes a paused sandbox, or sets the timeout of a running one. Concurrent calls for one sandbox restore it once.
func (a *Agent) Resume(ctx context.Context, req *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	w := resumeSpec{
		lifetime: lifetime{forever: req.GetTimeout() == nil, extendOnly: req.GetExtendOnly()},
		cold:     req.GetCold(), autoPause: req.AutoPause, permitted: req.GetPermitted(), interrupted: req.GetInterrupted(), allowDamaged: req.GetAllowDamaged(),
	}
	if !w.forever {
		if w.timeout, err = fromWireTimeout(req.GetTimeout()); err != nil {
			return nil, err
		}
	}
	resumed, err := a.saver.resume(journal.WithReservation(ctx, req.GetReservation()), in, &w)
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.ResumeResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load(), Resumed: resumed}, nil
}

func (sv *saver) resume(ctx context.Context, in *instance, w *resumeSpec) (resumed bool, err error) {
	before := in.lastResume().number
	if err := in.lock(ctx, opResume); err != nil {
		return false, err
	}
	defer sv.release(in)
	r := in.record()
	// A request shortens the timeout of an interrupted sandbox no more than that of a running one.
	if left := timeLeft(&r); w.interrupted || r.Interrupted && w.extendOnly && later(left.end(r.PausedAt), w.end(r.PausedAt)) {
		w.lifetime, w.interrupted = left, true
	}
	switch {
	case w.interrupted && !r.Interrupted:
		return false, nil
	case r.State == types.StateRunning && in.alive():
		return false, sv.extend(ctx, in, w)
	case r.State != types.StatePaused:
		return false, in.stateError(&r)
	case w.cold && r.PausedKind == types.CheckpointMemory && !sv.guests.canExtract(&r):
		return false, errNoColdBoot(in.id)
	case r.Guarded && !w.permitted:
		return false, errGuarded(&r)
	}
	if err := errors.Join(sv.checkDamage(ctx, in), sv.checkImage(ctx, &r)); err != nil && !w.allowDamaged {
		in.guardedGeneration.Store(0) // the server has withdrawn the replica, so stepRepair must wait for the next
		return false, err
	} else if err != nil {
		in.markDamaged()
	}
	if last := in.lastResume(); last.number != before && last.err != nil {
		return false, last.err // a concurrent resume has just failed
	}
	err = sv.resumeOrBoot(ctx, in, w)
	in.recordResume(err)
	return err == nil, err
}

// extend sets the timeout of a running sandbox, like SetTimeout.
//
// Preconditions: the caller holds in.op.
func (sv *saver) extend(ctx context.Context, in *instance, w *resumeSpec) error {
	r := in.record()
	r.CreditFreeze(now())
	end, auto := w.end(now()), r.AutoPause
	if w.extendOnly && !later(end, r.EndAt) {
		end = r.EndAt
	}
	if w.autoPause != nil {
		auto = *w.autoPause
	}
	if r.EndAt.Equal(end) && auto == r.AutoPause {
		return nil
	}
	if !r.EndAt.Equal(end) {
		r.Timeout = w.timeout
		in.setExpireNow(false)
	}
	r.EndAt, r.AutoPause = end, auto
	return sv.apply(ctx, in, r, transition{event: "timeout_set"})
}

// resumePaused resumes a paused sandbox. The caller cannot cancel it. After an error the sandbox is still paused.
//
// Preconditions: the caller holds in.op.
func (sv *saver) resumePaused(ctx context.Context, in *instance, w *resumeSpec) (err error) {
	startedAt := time.Now()
	defer func() { sv.metrics.saved("resume", err, startedAt) }()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), in.saveTimeout(sv.cfg.CreateTimeout))
	defer cancel()
	if !in.isResident() || w.cold {
		if err := sv.cleanUpGuest(ctx, in); err != nil {
			return err
		}
	}
	r := in.record()
	release, err := sv.admitRestore(restoreSpec{Request: resumeRequest(&r), checkpoint: r.Checkpoint, loadsMemory: !in.isResident()})
	defer release()
	if err != nil {
		return err
	}
	if err := sv.readmit(ctx, in, r); err != nil {
		return err
	}
	r = in.record()
	if w.cold && r.PausedKind == types.CheckpointMemory {
		err = sv.bootCold(ctx, in, func() error { return sv.finishResume(ctx, in, w) })
	} else {
		err = sv.guests.suggestCold(&r, sv.finishResume(ctx, in, w))
	}
	if err != nil {
		err = fmt.Errorf("resume sandbox %s: %w", in.id, asUnavailable(err))
		sv.retryLater(ctx, in, sv.abortResume(ctx, in, err))
		return err
	}
	sv.log.InfoContext(ctx, "sandbox resumed", slog.String("op", "resume"), slog.String("sandbox_id", string(in.id)),
		slog.Duration("after", time.Since(startedAt)))
	return nil
}

// finishResume brings a resuming sandbox to the running state.
func (sv *saver) finishResume(ctx context.Context, in *instance, w *resumeSpec) error {
	if err := sv.thawOrRestore(ctx, in); err != nil {
		return err
	}
	r := in.record()
	if r.EndAt, r.PauseAgain = w.end(now()), w.pauseAgain; !w.interrupted {
		r.Timeout = w.timeout
	}
	if w.autoPause != nil {
		r.AutoPause = *w.autoPause
	}
	if w.allowDamaged {
		r.AcceptsDamage = sv.isDamaged(ctx, r.ImageDigest)
	}
	if w.loss != nil {
		r.Loss = types.Loss{At: now(), Cause: types.CauseRestart, Message: "it was booted from its files: " + w.loss.Error()}
	}
	return sv.putRestored(ctx, in, r, "resumed")
}

// asUnavailable turns the errors of a bad checkpoint or a full disk into ErrUnavailable, because they are not the caller's fault.
func asUnavailable(err error) error {
	if errors.Is(err, engine.ErrMountRequired) {
		return errMountRemoved
	}
	if errors.Is(err, errdefs.ErrInvalid) || isNotFound(err) || errors.Is(err, syscall.ENOSPC) {
		return errdefs.Unavailablef("%v", err)
	}
	return err
}

// cleanUpGuest removes the guest and network that an earlier pause has left on the host.
func (sv *saver) cleanUpGuest(ctx context.Context, in *instance) error {
	if !in.needsCleanup() {
		return nil
	}
	return sv.stopGuest(ctx, in)
}

// readmit allocates resources for a paused sandbox and marks it as resuming. It evicts warm sandboxes if necessary.
func (sv *saver) readmit(ctx context.Context, in *instance, r journal.Record) error {
	if err := sv.checkNotEvacuating(); err != nil {
		return err
	}
	if err := sv.memory.CheckStart(resumeRequest(&r)); err != nil {
		return err
	}
	return sv.pools.WithCapacity(func() error {
		return sv.apply(ctx, in, r, transition{to: types.StateResuming, within: in.saveTimeout(sv.cfg.CreateTimeout)})
	}, func() bool {
		l, stored := sv.journal.Totals(), in.record()
		return sv.pools.evictOne(ctx, r.NeededToResume(), l.KeptFor(&stored))
	})
}

// restore starts a resuming sandbox's guest from its checkpoint and initializes the guest agent.
//
// Preconditions: the caller holds in.op, and there is no guest.
func (sv *saver) restore(ctx context.Context, in *instance) error {
	in.nextIncarnation()
	return sv.guests.startAndInit(ctx, in, false)
}

// putRestored commits a restore. The guest becomes authoritative, and the checkpoint becomes its recovery point.
func (sv *saver) putRestored(ctx context.Context, in *instance, r journal.Record, change string) error {
	if !in.alive() {
		return in.orCrash(errdefs.Unavailablef("sandbox %s exited during startup", in.id))
	}
	at := now()
	spent := ""
	if sv.dropsCheckpointOnResume(&r) {
		spent = r.Checkpoint
	} else if r.Checkpoint != "" {
		r.RecoveryPoint, r.NeedsPoint = r.PausePoint(), false
		if change == "rolled_back" {
			r.RecoveryPoint.At = at
		}
	}
	if change == "resumed" {
		r.Resumes++
	}
	if err := sv.apply(ctx, in, r, transition{to: types.StateRunning, at: at, event: change, line: changeMessages[change]}); err != nil {
		return err
	}
	sv.dropLater(spent)
	in.resetBackoff()
	in.setExpireNow(false)
	in.restartPoints(at)
	return nil
}

// changeMessages maps a change type to its line in the sandbox's log.
//
//nolint:gochecknoglobals // a table, never written
var changeMessages = map[string]string{
	"resumed": "sandbox resumed", "rolled_back": "sandbox rolled back",
	"arrived": "sandbox arrived from another node", "returned": "sandbox stays on this node: its move was canceled",
}

// abortResume returns a sandbox to paused after a failed resume. If that fails, the sandbox stays in resuming and the reconcile loop retries.
//
// Preconditions: the caller holds in.op.
func (sv *saver) abortResume(ctx context.Context, in *instance, cause error) error {
	ctx = context.WithoutCancel(ctx)
	if err := sv.stopGuest(ctx, in); err != nil {
		return err
	}
	sv.log.WarnContext(ctx, "sandbox not resumed", slog.String("sandbox_id", string(in.id)), slog.Any("err", cause))
	r := in.record()
	if version, _ := sv.guests.checkpointVersion(r.Checkpoint); version != "" { // the failed guest may have had another version
		r.EngineVersion = version
	}
	t := transition{to: types.StatePaused, level: "warn", line: fmt.Sprintf("resume failed, the sandbox is still paused: %v", cause)}
	if errors.Is(cause, errdefs.ErrCrashed) {
		t.event, t.message = "crashed", fmt.Sprintf("%.*s", maxReasonBytes, cause.Error())
	}
	if r.RollingBack { // it was running until now
		t.event = "paused"
	}
	if r.Interrupted { // the server resumes it, so no user gets the error
		r.Reason = fmt.Sprintf("%s; its resume failed: %.*s", cmp.Or(r.PauseReason, "it was interrupted"), maxReasonBytes, cause.Error())
	}
	return sv.apply(ctx, in, r, t)
}

// reconcileResuming continues a rollback, or aborts a resume that no operation is working on.
//
// Preconditions: the caller holds in.op.
func (sv *saver) reconcileResuming(ctx context.Context, in *instance) error {
	r := in.record()
	if r.RollingBack && now().Before(r.Deadline) {
		return sv.finishRollback(ctx, in)
	}
	return sv.abortResume(ctx, in, errdefs.Unavailablef("the resume was aborted"))
}

func (in *instance) lastResume() resumeAttempt {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.resume
}

func (in *instance) recordResume(err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.resume = resumeAttempt{in.resume.number + 1, err}
}

// resetBackoff resets the retry backoff.
func (in *instance) resetBackoff() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.tries, in.retryAt = 0, time.Time{}
}
