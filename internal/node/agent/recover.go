package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

const (
	// recoverConcurrency is how many sandboxes are recovered concurrently on a small host.
	recoverConcurrency = 16
	// adoptTimeout limits the health check of an adopted sandbox.
	adoptTimeout = 2 * time.Second
)

// Recover reconciles records, guests, networks and images after a restart or crash. It adopts running sandboxes, marks dead ones as lost,
// cleans up half-created ones and stops guests that have no record. Call it once, before Run and before any command.
func (a *Agent) Recover(ctx context.Context) error {
	if err := a.artifacts.RecoverImages(ctx); err != nil {
		return err
	}
	if err := a.Builder.Recover(); err != nil {
		return err
	}
	if err := a.saves.Recover(ctx); err != nil {
		return fmt.Errorf("recover checkpoints: %w", err)
	}
	recs, err := a.journal.Records(ctx)
	if err != nil {
		return fmt.Errorf("recover sandboxes: %w", err)
	}
	if err := a.checkDedication(ctx, recs); err != nil {
		return err
	}
	guests, err := a.guests.engine.List(ctx)
	if err != nil {
		return fmt.Errorf("recover sandboxes: list guests: %w", err)
	}
	if err := a.guests.checkFirstSentry(ctx, recs, guests); err != nil {
		return err
	}
	unknown := map[types.SandboxID]engine.Guest{}
	for _, g := range guests {
		unknown[g.ID] = g
	}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(types.ScaleByCPUs(recoverConcurrency, runtime.GOMAXPROCS(0)))
	for i := range recs {
		guest := unknown[recs[i].ID]
		delete(unknown, recs[i].ID)
		in := a.loadRecord(&recs[i])
		g.Go(func() error {
			defer a.guests.syncOpenFiles(in) // releases before 0.5 list none
			return a.recoverOne(gctx, in, guest.Running)
		})
	}
	for id := range unknown {
		g.Go(func() error {
			a.log.WarnContext(gctx, "stopping a guest that has no record", slog.String("sandbox_id", string(id)))
			if err := a.guests.engine.Stop(gctx, id); err != nil {
				return fmt.Errorf("stop guest %s, which has no record: %w", id, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("recover sandboxes: %w", err)
	}
	if err := a.guests.network.Sweep(ctx); err != nil {
		return fmt.Errorf("recover networks: %w", err)
	}
	if err := a.artifacts.SweepCheckpoints(ctx); err != nil {
		return err
	}
	return a.artifacts.SweepImages(ctx)
}

// loadRecord rebuilds the in-memory state for a record.
func (a *Agent) loadRecord(r *journal.Record) *instance {
	r.ConvertLegacy()
	in := newInstance(r)
	if r.Guarded {
		in.guardedGeneration.Store(r.Generation)
	}
	a.add(in)
	if r.State != types.StateCreating {
		a.indexKey(in)
	}
	restrictedCopy := r.Source != "" && !r.Warm && !r.AllowInternet // see creator.create
	if a.cfg.WarmMax > 0 && r.BuildID == "" && !restrictedCopy && a.pools.startable(keyOf(r)) {
		a.pools.Restore(keyOf(r), r.TemplateID, r.StartedAt, r.Warm)
	}
	return in
}

// recoverOne reconciles one record with the state of its guest.
func (a *Agent) recoverOne(ctx context.Context, in *instance, running bool) error {
	if err := in.lock(ctx, opRecovery); err != nil {
		return err
	}
	defer a.release(in)
	gone := "the sandbox's process exited while its node was stopped or restarting"
	if boot := in.record().Clock.Boot; boot != "" && boot != a.clock.boot {
		gone = cmp.Or(a.cfg.RebootReason, "its host restarted without a clean shutdown")
	}
	if err := a.recoverExpiry(ctx, in); err != nil {
		a.log.WarnContext(ctx, "sandbox timeout not adjusted", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
	var err error
	switch r := in.record(); {
	case r.State.Ended():
		return nil
	case r.State == types.StateCreating && running && r.Warm && r.Ready:
		if a.pools.adoptWarm(ctx, in) == nil {
			return nil
		}
		err = a.guests.clear(ctx, in)
	case r.State == types.StateCreating:
		err = a.guests.clear(ctx, in)
	case r.State == types.StateStopping:
		err = a.guests.stop(ctx, in, r.Ending)
	case r.State == types.StateMigrating:
		err = a.mover.recoverMoving(ctx, in, running)
	case r.State == types.StatePaused, r.State == types.StateResuming, r.State == types.StatePausing && !running:
		err = a.saver.recoverPaused(ctx, in)
	case r.State == types.StatePausing:
		err = a.saver.recoverPausing(ctx, in)
	case !running:
		err = a.guests.markLost(ctx, in, gone)
	default:
		a.thawUnrecorded(ctx, in)
		err = a.guests.adopt(ctx, in)
	}
	if err == nil {
		err = a.saver.pauseAgain(ctx, in)
	}
	if err != nil && ctx.Err() == nil {
		a.retryLater(ctx, in, err)
		return nil
	}
	return err
}

// thawUnrecorded thaws a guest that the previous process had frozen for a save or a backup, or just before it could record a shortage.
func (a *Agent) thawUnrecorded(ctx context.Context, in *instance) {
	if r := in.record(); r.Frozen() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StopTimeout)
	defer cancel()
	if err := a.guests.engine.Thaw(ctx, in.id); err != nil { // it may only be slow, so it is still adopted
		a.log.WarnContext(ctx, "adopted sandbox not thawed", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}

// recoverExpiry shifts a sandbox's timeout by the clock steps that happened while the node was down.
func (a *Agent) recoverExpiry(ctx context.Context, in *instance) error {
	if r := in.record(); r.Clock.Boot != a.clock.boot {
		r.Clock = a.clock.reading()
		in.set(&r)
		return nil
	}
	return a.shiftExpiryLocked(ctx, in)
}

// StopAll stops every sandbox on the node, including warm ones and guests without a record. It may be called after Run has returned. The
// error lists what could not be stopped.
func (a *Agent) StopAll(ctx context.Context, reason string) error {
	all := a.instances()
	errs := make([]error, len(all))
	var g errgroup.Group
	g.SetLimit(types.ScaleByCPUs(recoverConcurrency, runtime.GOMAXPROCS(0)))
	for i, in := range all {
		g.Go(func() error {
			errs[i] = a.stopOne(ctx, in, reason) // continue after errors
			return nil
		})
	}
	_ = g.Wait() // the errors are in errs
	var rest []error
	guests, err := a.guests.engine.List(ctx)
	if err != nil {
		rest = append(rest, fmt.Errorf("list guests: %w", err))
	}
	for _, guest := range guests {
		if err := a.guests.engine.Stop(ctx, guest.ID); err != nil {
			rest = append(rest, fmt.Errorf("stop guest %s: %w", guest.ID, err))
		}
	}
	return errors.Join(errors.Join(errs...), errors.Join(rest...), a.guests.network.Sweep(ctx))
}

func (a *Agent) stopOne(ctx context.Context, in *instance, reason string) error {
	in.interrupt(errdefs.Unavailablef("the node is stopping all sandboxes: %s", reason))
	if err := in.lock(ctx, opStop); err != nil {
		return err
	}
	defer a.release(in)
	switch r := in.record(); {
	case r.State.Ended():
		return nil
	case r.State == types.StateCreating:
		a.pools.forgetWarm(in)
		return a.guests.clear(ctx, in)
	default:
		return a.guests.stop(ctx, in, journal.Ending{State: types.StateDeleted, Reason: reason, Type: "killed"})
	}
}
