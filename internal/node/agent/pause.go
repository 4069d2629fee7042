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
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// maxAutoPauses is how often an automatic pause is tried before it falls back to saving only the files.
	maxAutoPauses = 3
	// If that fails too, the sandbox keeps running for a time that doubles between these limits.
	minAutoPauseRetry, maxAutoPauseRetry = 5 * time.Second, 5 * time.Minute
)

// Pause saves a running sandbox and frees its CPU and memory.
func (a *Agent) Pause(ctx context.Context, req *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	if req.GetTimedOut() {
		if err := a.checkExpired(ctx, in); err != nil {
			return nil, err
		}
	}
	if err := in.lock(ctx, opPause); err != nil {
		return nil, err
	}
	defer a.release(in)
	r, cause := in.record(), cmp.Or(types.Cause(req.GetCause()), types.CauseRequest) // a server of 0.4 resumes its own pauses
	switch {
	case r.State == types.StatePaused && r.Interrupted && !req.GetTimedOut() && !cause.Temporary():
		return a.stayPaused(ctx, in, cause)
	case r.State == types.StatePaused:
		return nil, errdefs.Conflictf("sandbox %s is already paused", in.id)
	case r.State != types.StateRunning || !in.alive():
		return nil, in.stateError(&r)
	}
	if err := checkGeneration(&r.Sandbox, req.GetGeneration()); err != nil {
		return nil, err
	}
	if req.GetTimedOut() {
		if err := a.checkIdle(ctx, in); err != nil {
			return nil, err
		}
		err = a.saver.autoPause(ctx, in)
	} else {
		err = a.saver.pause(ctx, in, wire.CheckpointKind(req.GetKind()), cause, req.GetReason())
	}
	if err != nil {
		return nil, err
	}
	r = in.record()
	return &agentv1.PauseResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

// pause pauses a running sandbox. The caller cannot cancel it. After an error the sandbox is running, or will be once the reconcile loop
// has thawed it. With a temporary cause, the server resumes it. A pause that no user has requested saves files if the engine cannot save
// memory, or while a GPU is in use. The reason may be empty.
//
// The guest is authoritative until the journal records the pause: on failure, the checkpoint is deleted and then the guest is thawed.
// Afterwards the checkpoint is authoritative, and the guest is stopped.
//
// Preconditions: the caller holds in.op.
func (sv *saver) pause(ctx context.Context, in *instance, kind types.CheckpointKind, cause types.Cause, reason string) (err error) {
	startedAt := time.Now()
	defer func() { sv.metrics.saved("pause", err, startedAt) }()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), in.saveTimeout(sv.cfg.PauseTimeout))
	defer cancel()
	e := in.record().Engine
	if !e.SavesMemory() && cause != types.CauseRequest {
		kind = types.CheckpointFiles
	}
	if !e.SavesMemory() && reason != "" {
		reason = e.FilesOnly(reason)
	}
	if err := sv.guests.checkGPUsIdle(ctx, in, kind); err != nil && cause == types.CauseRequest {
		return err
	} else if err != nil {
		kind, reason = types.CheckpointFiles, gpuFilesOnly(reason)
	}
	release, err := sv.guests.admitSave(in, kind, pressure.Pause, cause)
	defer release()
	if err != nil {
		return fmt.Errorf("sandbox %s was not paused: %w", in.id, err)
	}
	if kind == types.CheckpointFiles || !cause.Temporary() { // otherwise the guest continues soon, and maintenance is short of time
		sv.guests.collectCommands(ctx, in, engine.GuestRunning)
	}
	if err := sv.putPausing(ctx, in, cause, reason); err != nil {
		return err
	}
	in.closeConns()
	network := in.record().Network
	m, err := sv.saveFrozen(ctx, in, engine.SaveSpec{Kind: engine.SaveKind(kind)})
	if err == nil {
		err = sv.putPaused(ctx, in, &m, "sandbox paused")
	}
	if err != nil {
		err = fmt.Errorf("pause sandbox %s: %w", in.id, err)
		sv.retryLater(ctx, in, sv.abortPause(ctx, in, err))
		return err
	}
	sv.log.InfoContext(ctx, "sandbox paused", slog.String("op", "pause"), slog.String("sandbox_id", string(in.id)),
		slog.String("kind", string(kind)), slog.Int64("bytes", m.Bytes), slog.Duration("after", time.Since(startedAt)))
	sv.retryLater(ctx, in, sv.keepResident(ctx, in, &m, &network))
	return nil
}

// saveFrozen saves the guest and leaves it frozen. The guest's exit or a kill interrupts it.
func (sv *saver) saveFrozen(ctx context.Context, in *instance, spec engine.SaveSpec) (checkpoint.Manifest, error) {
	ctx, done := in.interruptible(ctx)
	defer done()
	spec.Hold = true
	return sv.saveCheckpoint(ctx, in, in.record().Checkpoint, spec)
}

// putPausing records the ID of the pause checkpoint, the cause, and the intent to run again, in one write.
func (sv *saver) putPausing(ctx context.Context, in *instance, cause types.Cause, reason string) error {
	r := in.record()
	in.wasFrozen = r.Frozen()
	r.Cause, r.Interrupted, r.Reason, r.PauseReason = cause, cause.Temporary(), reason, reason
	r.Checkpoint = wire.NewPauseID(r.ID, r.Generation+1)
	return sv.apply(ctx, in, r, transition{to: types.StatePausing, within: in.saveTimeout(sv.cfg.PauseTimeout)})
}

// putPaused commits the pause, which makes the checkpoint authoritative.
func (sv *saver) putPaused(ctx context.Context, in *instance, m *checkpoint.Manifest, line string) error {
	r := in.record()
	r.Checkpoint, r.PausedAt, r.PausedKind, r.PausedBytes = m.ID, now(), m.Kind, m.Bytes
	chosen := r.Cause == types.CauseRequest || r.Cause == types.CauseRestart || r.Cause == types.CauseTimeout && r.AutoPauseKind == m.Kind
	if m.Kind == types.CheckpointFiles && !chosen {
		r.Loss = types.Loss{At: r.PausedAt, Cause: r.Cause, Message: r.Reason}
	}
	return sv.apply(ctx, in, r, transition{to: types.StatePaused, at: r.PausedAt, event: "paused", line: line})
}

// stayPaused handles a deliberate pause of an interrupted sandbox, which the server then no longer resumes.
//
// Preconditions: the caller holds in.op.
func (a *Agent) stayPaused(ctx context.Context, in *instance, cause types.Cause) (*agentv1.PauseResponse, error) {
	r := in.record()
	if r.AwaitsMemory() {
		r.Reason = "" // it promises a resume
	}
	at := now() // its retention period starts here
	if !r.EndAt.IsZero() {
		r.EndAt = r.EndAt.Add(at.Sub(r.PausedAt))
	}
	r.Cause, r.Interrupted, r.PausedAt = cause, false, at
	if err := a.apply(context.WithoutCancel(ctx), in, r, transition{event: "paused"}); err != nil {
		return nil, err
	}
	r = in.record()
	return &agentv1.PauseResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

// stopGuest stops the guest of a paused sandbox.
//
// Preconditions: the caller holds in.op.
func (sv *saver) stopGuest(ctx context.Context, in *instance) error {
	in.nextIncarnation()
	in.closeConns()
	err := sv.guests.halt(ctx, in)
	if err == nil {
		err = sv.guests.releaseGPUs(ctx, in)
	}
	in.setNeedsCleanup(err != nil)
	return err
}

// abortPause thaws a sandbox after a failed pause. If that fails, the sandbox stays in pausing and the reconcile loop retries.
//
// Preconditions: the caller holds in.op.
func (sv *saver) abortPause(ctx context.Context, in *instance, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sv.cfg.StopTimeout)
	defer cancel()
	r := in.record()
	// Delete the checkpoint first. A restart that found it would undo what the guest does from here on.
	if err := sv.dropPauseCheckpoint(&r); err != nil {
		return err
	}
	err := sv.guests.engine.Thaw(ctx, in.id)
	if isNotFound(err) {
		return nil // the guest has exited, and its watcher handles that
	}
	if err != nil {
		return fmt.Errorf("thaw sandbox %s: %w", in.id, err)
	}
	sv.log.WarnContext(ctx, "sandbox not paused", slog.String("sandbox_id", string(in.id)), slog.Any("err", cause))
	line := fmt.Sprintf("pause failed, the sandbox is still running: %v", cause)
	t := transition{to: types.StateRunning, level: "warn", line: line}
	if in.wasFrozen { // the server would otherwise keep its timeout suspended
		t.event = "thawed"
	}
	if err := sv.apply(ctx, in, r, t); err != nil {
		return err
	}
	in.reopen()
	return nil
}

// pauseExpired pauses an expired sandbox, unless its timeout has changed in the meantime.
//
// Preconditions: the caller holds in.op.
func (sv *saver) pauseExpired(ctx context.Context, in *instance) error {
	r := in.record()
	if r.State != types.StateRunning || r.EndAt.IsZero() || r.EndAt.After(now()) || !in.alive() {
		return nil // extended or stopped in the meantime
	}
	if err := sv.autoPause(ctx, in); err != nil && in.record().State != types.StateRunning {
		return err
	}
	return nil // it was paused, has stopped, or will be retried
}

// autoPause pauses an expired sandbox. If that fails repeatedly, it saves only the files. If that fails too, the sandbox keeps running
// until the next attempt, which is not an error.
//
// Preconditions: the caller holds in.op.
func (sv *saver) autoPause(ctx context.Context, in *instance) error {
	r := in.record()
	err := sv.pause(ctx, in, r.AutoPauseKind, types.CauseTimeout, expiryReason(&r))
	if err == nil || in.record().State != types.StateRunning {
		return nil // any remaining work is scheduled for a retry
	}
	tries := in.pauseFailed(now())
	if pressure.IsRejected(err) { // it waits for space, and retains its processes
		return sv.postponePause(ctx, in, tries-1, err)
	}
	if tries < maxAutoPauses && !errors.Is(err, errdefs.ErrUnsupported) {
		return err
	}
	if r.AutoPauseKind != types.CheckpointFiles { // saving only the files needs far less memory, disk and time
		reason := fmt.Sprintf("%s; only its files were saved: %.*s", expiryReason(&r), maxReasonBytes, err.Error())
		if sv.pause(ctx, in, types.CheckpointFiles, types.CauseTimeout, reason) == nil || in.record().State != types.StateRunning {
			return nil
		}
	}
	return sv.postponePause(ctx, in, tries-maxAutoPauses, err)
}

// postponePause extends the timeout of a sandbox that cannot be saved, and reports why.
//
// Preconditions: the caller holds in.op.
func (sv *saver) postponePause(ctx context.Context, in *instance, failures int, cause error) error {
	r, delay := in.record(), retry.Backoff{Min: minAutoPauseRetry, Max: maxAutoPauseRetry}.After(failures)
	in.setExpireNow(false)
	r.EndAt = now().Add(delay)
	message := fmt.Sprintf("the automatic pause failed, and is retried in %s: %.*s", delay, maxReasonBytes, cause.Error())
	return sv.apply(ctx, in, r, transition{event: "timeout_set", message: message})
}

// reconcilePausing aborts a pause that no operation is working on.
//
// Preconditions: the caller holds in.op.
func (sv *saver) reconcilePausing(ctx context.Context, in *instance) error {
	err := sv.abortPause(ctx, in, errdefs.Unavailablef("the pause was aborted"))
	if r := in.record(); err != nil && now().After(r.Deadline) {
		reason := fmt.Sprintf("it could not be paused or thawed: %.*s", maxReasonBytes, err.Error())
		return sv.guests.stop(ctx, in, journal.Ending{State: types.StateFailed, Cause: types.CauseCrash, Reason: reason, Type: "failed"})
	}
	return err
}

// reopen accepts connections again, unless the guest has exited.
func (in *instance) reopen() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.closed = in.exit != nil
}

// needsCleanup reports whether a paused or migrating sandbox may still have a guest or network on the host.
func (in *instance) needsCleanup() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.dirty || in.rec.KeepsGPUs()
}

// setNeedsCleanup sets the value that needsCleanup reports.
func (in *instance) setNeedsCleanup(left bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.dirty = left
}

// pauseFailed counts a failed pause and delays the next attempt.
func (in *instance) pauseFailed(at time.Time) int {
	in.recordFailure(at.Add(time.Second))
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.tries
}

// recoverPaused recovers a sandbox from its checkpoint because its guest is gone or not yet authoritative. Without the checkpoint, the
// sandbox is lost.
func (sv *saver) recoverPaused(ctx context.Context, in *instance) error {
	r := in.record()
	m, err := sv.saves.Get(r.Checkpoint)
	if err != nil && r.State == types.StatePausing {
		return sv.guests.markLost(ctx, in, "the sandbox's process exited during a pause while the node was down")
	}
	if err != nil && r.State == types.StatePaused && r.Guarded { // the server recovers a sandbox that the node does not report
		return sv.guests.clear(ctx, in)
	}
	if err != nil {
		return sv.guests.markLost(ctx, in, fmt.Sprintf("the sandbox's pause checkpoint is missing or damaged: %v", err))
	}
	if err := sv.stopGuest(ctx, in); err != nil {
		return err
	}
	if r.Damaged { // the store has forgotten it
		sv.saves.Suspect(r.Checkpoint)
	}
	switch {
	case r.State == types.StatePausing:
		in.extendTimeoutSince(m.CreatedAt)
		return sv.putPaused(ctx, in, &m, "sandbox paused before a restart of the node")
	case r.State == types.StateResuming && !r.RollingBack:
		return sv.abortResume(ctx, in, errdefs.Unavailablef("the node was restarted"))
	}
	return nil // the reconcile loop continues a rollback
}

// recoverPausing thaws a guest whose pause did not complete.
func (sv *saver) recoverPausing(ctx context.Context, in *instance) error {
	r := in.record()
	if err := sv.dropPauseCheckpoint(&r); err != nil {
		return err
	}
	if err := sv.guests.engine.Thaw(ctx, in.id); err != nil {
		return fmt.Errorf("thaw sandbox %s: %w", in.id, err)
	}
	return sv.guests.adopt(ctx, in)
}
