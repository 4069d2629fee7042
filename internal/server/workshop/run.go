package workshop

import (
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
	for _, w := range ws.all() {
		var err error
		switch due(&w, now) {
		case wait:
		case warn:
			if err = ws.update(ctx, &w, func(w *types.Workshop) error { w.Warned = true; return nil }); err == nil {
				ws.emit(ctx, "workshop_ending", &w, "ends at "+w.Deadline.Format(time.RFC3339))
			}
		case stop:
			err = ws.stop(ctx, &w)
		case end:
			err = ws.End(types.InProject(ctx, w.Project), w.ID)
		}
		if err != nil && ctx.Err() == nil {
			ws.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "workshop deadline not enforced; will retry", slog.String("workshop", w.Name), cluster.ErrAttr(err))
		}
	}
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

func (ws *Manager) stop(ctx context.Context, w *types.Workshop) error {
	err := ws.each(ctx, w, func(ctx context.Context, m backend, p *types.Participant) error { return m.stop(ctx, p) })
	if err != nil {
		return err
	}
	if err := ws.update(ctx, w, func(w *types.Workshop) error { w.Stopped = true; return nil }); err != nil {
		return err
	}
	ws.emit(ctx, "workshop_stopped", w, "reached its deadline; its sandboxes or VMs will be deleted at "+w.Deadline.Add(w.Grace).Format(time.RFC3339))
	ws.cluster.Quotas.Release(w.ID)
	return nil
}

// Extend changes a workshop's deadline and restarts the machines that the old one stopped. Errors: ErrNotFound, ErrInvalid, ErrExhausted if
// the quota is now full.
func (ws *Manager) Extend(ctx context.Context, ref string, to time.Time) (types.Workshop, error) {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return w, err
	}
	if err := checkDeadline(to, time.Now()); err != nil {
		return w, err
	}
	stopped := w.Stopped
	if err := ws.update(ctx, &w, func(w *types.Workshop) error {
		w.Deadline, w.Warned, w.Stopped = to.UTC(), false, false
		return nil
	}); err != nil {
		return w, err
	}
	ws.emit(ctx, "workshop_extended", &w, "extended until "+w.Deadline.Format(time.RFC3339))
	if !stopped {
		return w, nil
	}
	err = errors.Join(ws.reserve(&w), ws.each(ctx, &w, func(ctx context.Context, m backend, p *types.Participant) error {
		_, err := m.start(ctx, &w, p)
		return err
	}))
	if err != nil {
		err = fmt.Errorf("workshop %s was extended, but some of its sandboxes or VMs did not start; each starts when its participant returns: %w", w.Name, err)
	}
	return w, err
}

// End deletes a workshop and its machines. Errors: ErrNotFound, ErrUnavailable if some machines remain; the next call continues.
func (ws *Manager) End(ctx context.Context, ref string) error {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return err
	}
	if time.Now().Before(w.Deadline) { // prevent further joins
		if err := ws.update(ctx, &w, func(w *types.Workshop) error { w.Deadline, w.Grace = time.Now().UTC(), 0; return nil }); err != nil {
			return err
		}
	}
	if err := ws.each(ctx, &w, func(ctx context.Context, m backend, p *types.Participant) error {
		ws.Screens.Delete(p.Machine)
		return m.remove(ctx, p)
	}); err != nil {
		return fmt.Errorf("end workshop %s: %w", w.Name, err)
	}
	if err := ws.sweep(ctx, &w); err != nil {
		return err
	}
	if err := ws.cfg.Records.DeleteWorkshop(ctx, w); err != nil {
		return err
	}
	ws.cluster.Quotas.Release(w.ID)
	ws.emit(ctx, "workshop_ended", &w, "deleted with its sandboxes or VMs")
	return ws.deleteUnused(w.Files)
}

// sweep kills a workshop's sandboxes that no participant's record names, which a server crash can leave behind.
func (ws *Manager) sweep(ctx context.Context, w *types.Workshop) error {
	left, err := ws.cfg.Control.List(types.InProject(ctx, w.Project), sandboxes.ListQuery{Metadata: map[string]string{types.KeyWorkshop: w.ID}, Limit: cluster.MaxPage})
	if err != nil {
		return err
	}
	for _, box := range left.Sandboxes {
		if !box.State.Ended() {
			err = errors.Join(err, unless(ws.cfg.Control.Kill(types.InProject(ctx, w.Project), box.ID), errdefs.ErrNotFound))
		}
	}
	return err
}
