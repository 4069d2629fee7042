package agent

import (
	"context"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

const (
	// repairInterval is the time between the steps for a damaged checkpoint.
	repairInterval = 2 * time.Second
	// startCheckAge is how long the guests that start from a snapshot or a template share one verification.
	startCheckAge = time.Minute
	// claimCheckAge replaces it for a create, which may find a warm sandbox that was verified at its start.
	claimCheckAge = 7 * 24 * time.Hour
)

// scrubber finds damaged checkpoints.
type scrubber interface {
	Verify(ctx context.Context, id string) error
	Check(ctx context.Context, id string, maxAge time.Duration) error
	Scrub(ctx context.Context)
	Suspect(id string)
	AwaitDamage(ctx context.Context) (checkpoint.Damage, bool)
	Quarantine(id string) error
}

// watchDamage reports damaged checkpoints and has them replaced, until ctx is done.
func (a *Agent) watchDamage(ctx context.Context) {
	for {
		d, ok := a.saves.AwaitDamage(ctx)
		if !ok {
			return
		}
		a.metrics.damaged.Inc()
		a.log.ErrorContext(ctx, "checkpoint damaged", slog.String("checkpoint_id", d.Manifest.ID), slog.Any("err", d.Err))
		a.tasks.run(func(ctx context.Context) {
			r := repair{Damage: d}
			for {
				done, err := a.stepRepair(ctx, &r)
				if err != nil && ctx.Err() == nil {
					a.log.WarnContext(ctx, "damaged checkpoint not withdrawn, retrying", slog.String("checkpoint_id", d.Manifest.ID), slog.Any("err", err))
				}
				if done && err == nil || !retry.Wait(ctx, repairInterval) {
					return
				}
			}
		})
	}
}

// repair is the state of one damaged checkpoint.
type repair struct {
	checkpoint.Damage

	recorded bool
	// guarded is the generation at which the previous step found the sandbox guarded.
	guarded int64
}

// stepRepair withdraws a damaged checkpoint, so that the server uses another copy. The only copy of a paused sandbox stays, because its
// user may prefer damaged data to none. See checkDamage.
func (a *Agent) stepRepair(ctx context.Context, rp *repair) (done bool, err error) {
	id := rp.Manifest.ID
	in, ok := a.get(rp.Manifest.SandboxID)
	if !ok || !rp.Manifest.Pause {
		return true, a.withdraw(id)
	}
	if err := in.lock(ctx, opRepair); err != nil {
		return false, err
	}
	defer a.release(in)
	r := in.record()
	switch {
	case r.Recoverable() && r.RecoveryPoint.Checkpoint == id && a.has(in):
		return false, nil // it is all that is left of the sandbox
	case r.State.Ended() || !a.has(in):
		return true, a.withdraw(id)
	case r.State != types.StatePaused && r.State != types.StateRunning:
		return false, nil
	case !rp.recorded:
		err := a.recordDamage(ctx, in, id, rp.Err.Error())
		rp.recorded = err == nil
		return false, err
	case r.Checkpoint != id:
		return true, a.withdraw(id)
	case !r.Guarded || in.guardedGeneration.Load() != r.Generation || r.Last.Sequence > a.acked.Load():
		return false, nil
	case rp.guarded != r.Generation: // the server records a replica only after it has guarded the sandbox
		rp.guarded = r.Generation
		return false, nil
	}
	// The server recovers a sandbox from its replica if a full report omits it. It would not recover one that is reported as lost.
	if err := a.guests.free(ctx, in); err != nil {
		return false, err
	}
	if err := a.saves.Quarantine(id); err != nil {
		return false, err
	}
	if err := a.guests.clear(ctx, in); err != nil {
		return false, err
	}
	return true, a.withdraw(id)
}

// withdraw quarantines a checkpoint, and registers the node again without it.
func (a *Agent) withdraw(id string) error {
	if err := a.saves.Quarantine(id); err != nil {
		return err
	}
	a.pools.markStale(func(k poolKey, _ types.TemplateID) bool { return k.Checkpoint == id })
	a.withdrawals.Add(1)
	a.wakeReporters()
	return nil
}

// recordDamage adds an event and a log line to a sandbox.
//
// Preconditions: the caller holds in.op.
func (a *Agent) recordDamage(ctx context.Context, in *instance, id, text string) error {
	r, at := in.record(), now()
	r.Damaged = r.Damaged || r.Checkpoint == id
	if r.State == types.StateRunning && r.RecoveryPoint.Checkpoint == id { // its guest may map those pages
		in.markDamaged()
	}
	r.Append(journal.Line{Time: at, Level: "error", Message: text})
	return a.put(ctx, in, r, journal.Change{Type: "checkpoint_damaged", Time: at, Message: text, Sandbox: r.Sandbox})
}

// checkDamage returns ErrConflict if a sandbox is paused in a damaged checkpoint. It reads the checkpoint, unless the guest is resident.
//
// Preconditions: the caller holds in.op.
func (rg *registry) checkDamage(ctx context.Context, in *instance) error {
	r := in.record()
	if held, err := rg.saves.Hold(r.Checkpoint); err == nil { // stepRepair may not have recorded it yet
		if !r.Damaged && !in.isResident() {
			_ = rg.saves.Check(context.WithoutCancel(ctx), r.Checkpoint, 0) // the restore reports any other error
		}
		r.Damaged = r.Damaged || held.Damage() != nil
		held.Release()
	}
	return r.CheckDamage()
}

// checkSource returns ErrDamaged if the snapshot or template checkpoint that a guest starts from is damaged. The ID may be empty.
func (rg *registry) checkSource(ctx context.Context, id string, maxAge time.Duration) error {
	if err := rg.saves.Check(ctx, id, maxAge); !isNotFound(err) {
		return err
	}
	return nil // the start reports a missing checkpoint
}

// markDamaged records in the sandbox's activity that it may have read wrong data.
func (in *instance) markDamaged() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.meter.Pending.Damaged, in.meter.unsaved = true, true
}
