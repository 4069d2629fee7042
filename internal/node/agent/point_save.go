package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// pointPoll is how often the node looks for a recovery point that is due.
	pointPoll = 500 * time.Millisecond
	// pointStretch times the duration of a save is the least time until the next one. It limits the share of time that a sandbox is frozen.
	pointStretch = 10
	// pointRetry is the longest delay after a failed save.
	pointRetry = time.Minute
)

// pointSchedule decides when a sandbox's next recovery point is saved.
type pointSchedule struct {
	// since is when the interval started. It is zero for an adopted sandbox, whose record has the time.
	since time.Time
	// took is the duration of the last attempt.
	took   time.Duration
	failed bool
}

// due returns when the next point should be saved, or false if the sandbox needs none.
func (s *pointSchedule) due(r *journal.Record) (time.Time, bool) {
	wait := r.CheckpointEvery()
	switch {
	case r.State != types.StateRunning || wait == 0 && !r.NeedsPoint:
		return time.Time{}, false
	case s.failed && (wait == 0 || wait > pointRetry):
		wait = pointRetry
	case r.NeedsPoint && !s.failed:
		wait = 0
	}
	since := s.since
	if since.IsZero() {
		since = r.StartedAt
		if r.RecoveryPoint.Exists() {
			since = r.RecoveryPoint.At
		}
	}
	return since.Add(max(wait, pointStretch*s.took)), true
}

// restartPoints starts the interval of a guest that has just started.
func (in *instance) restartPoints(at time.Time) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.points = pointSchedule{since: at}
}

// pointDue returns when the sandbox's next recovery point should be saved, or false if it needs none.
func (in *instance) pointDue(at time.Time) (time.Time, bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.points.since.After(at) { // the clock was set back
		in.points.since = at
	}
	return in.points.due(&in.rec)
}

// endPoint records the result of a save, and reports whether the previous save had failed.
func (in *instance) endPoint(startedAt time.Time, err error) (failedBefore bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	failedBefore = in.points.failed
	in.points = pointSchedule{since: now(), took: time.Since(startedAt), failed: err != nil}
	return failedBefore
}

// savePoints saves the recovery points that are due until ctx is done. It saves one at a time, because a save borrows memory and disk
// bandwidth that requests need more.
func (sv *saver) savePoints(ctx context.Context) {
	for retry.Wait(ctx, pointPoll) {
		for more := true; more; {
			more = sv.savePointRound(ctx)
		}
	}
}

// savePointRound saves the most overdue point of each project, and reports whether there was one.
func (sv *saver) savePointRound(ctx context.Context) bool {
	served := map[types.Project]bool{}
	for _, in := range sv.duePoints(now()) {
		if p := in.record().Project; !served[p] && ctx.Err() == nil && !sv.evacuating() && in.alive() && in.tryLock(opRecoveryPoint) {
			served[p] = true
			sv.savePoint(ctx, in)
			sv.release(in)
		}
	}
	return len(served) > 0
}

// duePoints returns the sandboxes whose recovery point is due, the most overdue first.
func (sv *saver) duePoints(at time.Time) []*instance {
	sv.mu.RLock()
	current := slices.Collect(maps.Values(sv.current))
	sv.mu.RUnlock()
	due := map[*instance]time.Time{}
	for _, in := range current {
		if t, needed := in.pointDue(at); needed && !t.After(at) {
			due[in] = t
		}
	}
	return slices.SortedFunc(maps.Keys(due), func(a, b *instance) int { return due[a].Compare(due[b]) })
}

// savePoint saves a running sandbox without closing its connections, and replaces its recovery point. It reports the first of a series of
// failures.
//
// Preconditions: the caller holds in.op.
func (sv *saver) savePoint(ctx context.Context, in *instance) {
	if t, needed := in.pointDue(now()); !needed || t.After(now()) || !in.alive() {
		return // an operation came first
	}
	startedAt := time.Now()
	err := sv.replacePoint(ctx, in)
	sv.metrics.saved("recovery_point", err, startedAt)
	if failedBefore := in.endPoint(startedAt, err); err == nil || failedBefore || ctx.Err() != nil || !in.alive() || errors.Is(err, errInterrupted) {
		return
	}
	sv.log.WarnContext(ctx, "recovery point not saved, retrying", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	r := in.record()
	line := journal.Line{Time: now(), Level: "warn", Message: fmt.Sprintf("no recovery point could be saved: %.*s", maxReasonBytes, err.Error())}
	r.Append(line)
	// On a full disk this fails too, and only the log has the cause.
	_ = sv.put(ctx, in, r, journal.Change{Type: "checkpoint_failed", Time: line.Time, Sandbox: r.Sandbox, Message: line.Message})
}

// errInterrupted marks a save that a kill or an evacuation has canceled.
var errInterrupted = errors.New("the save was interrupted")

// replacePoint saves a new recovery point. The previous one is deleted only after the journal has the new one.
//
// Preconditions: the caller holds in.op.
func (sv *saver) replacePoint(ctx context.Context, in *instance) error {
	if why := sv.disk.PressureOn(in.record().Project); why != "" {
		return errdefs.Exhaustedf("node %s is low on disk space: %s", sv.cfg.Name, why)
	}
	kind := in.record().Engine.BestCheckpoint()
	if sv.guests.checkGPUsIdle(ctx, in, kind) != nil {
		kind = types.CheckpointFiles
	}
	release, err := sv.guests.admitSave(in, kind, pressure.Write, "")
	defer release()
	if err != nil {
		return err
	}
	id, at := wire.NewPauseID(in.id, in.record().Generation+1), now() // the point has everything from before the save
	in.nextPoint = id
	saving, done := in.interruptible(ctx)
	defer done()
	limited, cancel := context.WithTimeout(saving, in.saveTimeout(sv.cfg.PauseTimeout))
	defer cancel()
	m, err := sv.saveCheckpoint(limited, in, id, engine.SaveSpec{Kind: engine.SaveKind(kind)})
	if err != nil && saving.Err() != nil {
		return errors.Join(errInterrupted, err)
	}
	if err != nil {
		return err
	}
	r := in.record()
	r.RecoveryPoint, r.NeedsPoint = types.RecoveryPoint{Checkpoint: id, At: at, Kind: m.Kind, Bytes: m.Bytes}, false
	t := transition{event: "checkpointed", message: "a recovery point was saved"}
	if m.Kind == types.CheckpointFiles {
		t.message += ", with files only"
	}
	if err := sv.apply(context.WithoutCancel(ctx), in, r, t); err != nil {
		return errors.Join(err, sv.saves.Remove(id))
	}
	return nil
}
