package workshop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

const (
	// checkInterval is how often deadlines are checked.
	checkInterval = 5 * time.Second
	// WarnAhead is how long before its deadline a workshop emits a warning.
	WarnAhead = 15 * time.Minute
	// stopGrace is how long a guest has to shut down.
	stopGrace = time.Minute
	// maxParallel limits how many machines of a workshop are stopped, started or deleted concurrently.
	maxParallel = 8
)

// step is the action that a workshop's deadline requires.
type step int

const (
	wait step = iota
	warn
	stop
	end
)

// due returns the action that is due for a workshop.
func due(w *types.Workshop, now time.Time) step {
	switch {
	case !now.Before(w.Deadline.Add(w.Grace)):
		return end
	case !now.Before(w.Deadline) && !w.Stopped:
		return stop
	case now.Before(w.Deadline) && !w.Warned && !now.Before(w.Deadline.Add(-WarnAhead)):
		return warn
	}
	return wait
}

// Run enforces the deadlines and delivers files until ctx is canceled.
func (ws *Manager) Run(ctx context.Context) {
	var deliveries sync.WaitGroup
	defer deliveries.Wait()
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			ws.DeliverFiles(ctx, &deliveries)
			ws.EnforceDeadlines(ctx, now)
		}
	}
}

// EnforceDeadlines runs the actions that are due. The next call retries any that fail.
func (ws *Manager) EnforceDeadlines(ctx context.Context, now time.Time) {
	if ws.cluster.MayDelete(cluster.Automatic(ctx)) != nil { // a workshop may have been extended after the backup
		return
	}
	for _, w := range ws.all() {
		if due(&w, now) == wait {
			continue
		}
		err := unless(ws.enforce(types.InProject(ctx, w.Project), w.ID, now), errdefs.ErrNotFound, errExtended)
		if err != nil && ctx.Err() == nil {
			ws.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "workshop deadline not enforced; will retry", slog.String("workshop", w.Name), cluster.ErrAttr(err))
		}
	}
}

var errExtended = errors.New("the workshop was extended")

// enforce runs the action that is due for one workshop. It reads the record again, because the previous workshop can take minutes.
func (ws *Manager) enforce(ctx context.Context, id string, now time.Time) error {
	w, err := ws.Get(ctx, id)
	if err != nil {
		return err
	}
	switch due(&w, now) {
	case wait:
	case warn:
		if err = ws.unlessExtended(ctx, &w, func(w *types.Workshop) { w.Warned = true }); err == nil {
			ws.emit(ctx, "workshop_ending", &w, "ends at "+w.Deadline.Format(time.RFC3339))
		}
	case stop:
		err = ws.stop(ctx, &w)
	case end:
		release, free := ws.deletions.Try(id)
		if !free {
			return nil
		}
		defer release()
		if err = ws.unlessExtended(ctx, &w, markOver); err == nil {
			err = ws.delete(ctx, &w)
		}
	}
	return err
}

// unlessExtended changes a record, or returns errExtended if its deadline is no longer that of w.
func (ws *Manager) unlessExtended(ctx context.Context, w *types.Workshop, change func(*types.Workshop)) error {
	deadline := w.Deadline
	return ws.update(ctx, w, func(w *types.Workshop) error {
		if !w.Deadline.Equal(deadline) {
			return errExtended
		}
		change(w)
		return nil
	})
}

// markOver makes a workshop's deletion due. From then on, it cannot be joined or extended.
func markOver(w *types.Workshop) {
	if now := time.Now().UTC(); now.Before(w.Deadline) {
		w.Deadline = now
	}
	w.Grace = 0
}

// checkNotOver returns ErrConflict once a workshop's deletion is due.
func checkNotOver(w *types.Workshop) error {
	if due(w, time.Now()) == end {
		return errdefs.Conflictf("workshop %s is being deleted", w.Name)
	}
	return nil
}

// each calls do for every machine of a workshop, and continues after errors.
func (ws *Manager) each(ctx context.Context, w *types.Workshop, do func(context.Context, backend, *types.Participant) error) error {
	var g errgroup.Group
	g.SetLimit(maxParallel)
	errs := make([]error, len(w.Participants))
	for i := range w.Participants {
		if w.Participants[i].Machine == "" {
			continue
		}
		g.Go(func() error {
			errs[i] = do(types.InProject(ctx, w.Project), ws.backend(w), &w.Participants[i])
			return nil
		})
	}
	return errors.Join(g.Wait(), errors.Join(errs...))
}

// stop stops a workshop's machines. If the workshop is extended meanwhile, stop starts them again.
func (ws *Manager) stop(ctx context.Context, w *types.Workshop) error {
	failed := ws.each(ctx, w, func(ctx context.Context, m backend, p *types.Participant) error { return m.stop(ctx, p) })
	err := ws.unlessExtended(ctx, w, func(w *types.Workshop) {
		if w.Stopped = failed == nil; w.Stopped {
			ws.cluster.Quotas.Release(w.ID) // before an extension can reserve the seats again
		}
	})
	if errors.Is(err, errExtended) {
		if *w, err = ws.Get(ctx, w.ID); err != nil || !time.Now().Before(w.Deadline) {
			return err
		}
		return ws.start(ctx, w)
	}
	if err := cmp.Or(failed, err); err != nil {
		return err
	}
	ws.emit(ctx, "workshop_stopped", w, "reached its deadline; its sandboxes or VMs will be deleted at "+w.Deadline.Add(w.Grace).Format(time.RFC3339))
	return nil
}

func (ws *Manager) start(ctx context.Context, w *types.Workshop) error {
	return ws.each(ctx, w, func(ctx context.Context, m backend, p *types.Participant) error {
		_, err := m.start(ctx, w, p)
		return err
	})
}

// Extend changes a workshop's deadline and restarts the machines that the old one stopped. Errors: ErrNotFound, ErrInvalid, ErrConflict if
// the workshop is being deleted, ErrExhausted if the quota is now full.
func (ws *Manager) Extend(ctx context.Context, ref string, to time.Time) (types.Workshop, error) {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return w, err
	}
	if err := checkDeadline(to, time.Now()); err != nil {
		return w, err
	}
	var stopped, passed, suspended bool
	if ws.cluster.Restoring.Load() { // no deletion is due, unless End has started one
		var release func()
		if release, suspended = ws.deletions.Try(w.ID); suspended {
			defer release()
		}
	}
	if err := ws.update(ctx, &w, func(w *types.Workshop) error {
		if err := checkNotOver(w); err != nil && !suspended {
			return err
		}
		stopped, passed = w.Stopped, !time.Now().Before(w.Deadline) // a failed stop leaves some machines stopped
		w.Deadline, w.Warned, w.Stopped = to.UTC(), false, false
		return nil
	}); err != nil {
		return w, err
	}
	ws.emit(ctx, "workshop_extended", &w, "extended until "+w.Deadline.Format(time.RFC3339))
	if stopped {
		err = ws.reserve(&w)
	}
	if stopped || passed {
		err = errors.Join(err, ws.start(ctx, &w))
	}
	if err != nil {
		err = fmt.Errorf("workshop %s was extended, but some of its sandboxes or VMs did not start; each starts when its participant returns: %w", w.Name, err)
	}
	return w, err
}

// End deletes a workshop and its machines. Errors: ErrNotFound, ErrUnavailable if some machines remain; the server then retries.
func (ws *Manager) End(ctx context.Context, ref string) error {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return err
	}
	release, err := ws.deletions.Acquire(ctx, w.ID)
	if err != nil {
		return errdefs.Unavailablef("timed out waiting for the deletion of workshop %s", w.Name)
	}
	defer release()
	if err := ws.update(ctx, &w, func(w *types.Workshop) error { markOver(w); return nil }); err != nil {
		return unless(err, errdefs.ErrNotFound) // the previous holder of the lock has deleted it
	}
	return ws.delete(ctx, &w)
}

// delete deletes a workshop that is over. It requires the workshop's lock in deletions.
func (ws *Manager) delete(ctx context.Context, w *types.Workshop) error {
	if err := ws.cluster.MayDelete(ctx); err != nil {
		return err
	}
	if err := ws.each(ctx, w, func(ctx context.Context, m backend, p *types.Participant) error {
		ws.Screens.Delete(p.Machine)
		return m.remove(ctx, p)
	}); err != nil {
		return fmt.Errorf("end workshop %s: %w", w.Name, err)
	}
	if err := ws.sweep(ctx, w); err != nil {
		return err
	}
	if err := ws.cfg.Records.DeleteWorkshop(ctx, *w); err != nil {
		return err
	}
	ws.cluster.Quotas.Release(w.ID)
	ws.emit(ctx, "workshop_ended", w, "deleted with its sandboxes or VMs")
	return ws.deleteUnused(w.Files)
}

// sweep kills the sandboxes that the server created for a workshop and that no participant's record names. A crash can leave them behind.
func (ws *Manager) sweep(ctx context.Context, w *types.Workshop) error {
	left, err := ws.cfg.Control.List(types.InProject(ctx, w.Project), sandboxes.ListQuery{Metadata: map[string]string{types.KeyWorkshop: w.ID}, Limit: cluster.MaxPage})
	if err != nil {
		return err
	}
	for _, box := range left.Sandboxes {
		if box.Metadata[types.KeySeat] != "" && (!box.Gone() || box.State == types.StateLost) { // a lost one may return with its node
			err = errors.Join(err, unless(ws.cfg.Control.Kill(types.InProject(ctx, w.Project), box.ID), errdefs.ErrNotFound))
		}
	}
	return err
}
