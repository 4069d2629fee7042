package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// BackUpVolumes calls first, and then copies the volumes in the node's own directory to dir. Sandboxes that write to a volume are frozen
// during its copy. Paused and recoverable sandboxes with volumes cannot resume until it returns, so their volumes match what first has seen of them.
func (a *Agent) BackUpVolumes(ctx context.Context, dir string, first func() error) error {
	if !a.evacuating() { // otherwise the saves come first anyway
		var done func()
		ctx, done = a.evacuator.preemptible(ctx)
		defer done()
	}
	var paused []*instance
	needsOrigin := map[types.VolumeID]bool{}
	for _, in := range a.instances() {
		if r := in.record(); r.State != types.StatePaused && !r.Recoverable() || len(r.Volumes) == 0 {
			continue
		}
		if err := in.lock(ctx, opBackup); err != nil {
			return err
		}
		r := in.record()
		if r.State != types.StatePaused && !r.Recoverable() {
			a.release(in)
			continue
		}
		defer a.release(in)
		paused = append(paused, in)
		for _, m := range r.Volumes {
			needsOrigin[m.Volume] = m.Shared
		}
	}
	if err := first(); err != nil {
		return err
	}
	return a.CopyVolumes(ctx, dir, needsOrigin, func(id types.VolumeID, do func() error) error {
		writers := slices.DeleteFunc(a.instances(), func(in *instance) bool {
			return slices.Contains(paused, in) || !slices.ContainsFunc(in.record().Volumes, func(m types.VolumeMount) bool { return m.Volume == id && !m.ReadOnly })
		})
		return a.whileFrozen(ctx, writers, do)
	})
}

// whileFrozen calls do while the running ones among some sandboxes are frozen, and no operation changes any of them.
func (a *Agent) whileFrozen(ctx context.Context, all []*instance, do func() error) (err error) {
	for _, in := range all {
		if err := in.lock(ctx, opBackup); err != nil {
			return err
		}
		defer a.release(in)
		if r := in.record(); r.State != types.StateRunning || r.Frozen() || !in.alive() {
			continue
		}
		freezer, ok := a.guests.engine.(engine.Freezer)
		if !ok {
			return errdefs.Unsupportedf("sandbox %s writes to the volume, and its engine cannot freeze it: pause it first", in.id)
		}
		defer func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.cfg.StopTimeout)
			defer cancel()
			if thawErr := a.guests.engine.Thaw(ctx, in.id); !isNotFound(thawErr) {
				err = errors.Join(err, thawErr)
			}
		}()
		within, cancel := context.WithTimeout(ctx, a.cfg.StopTimeout)
		freezeErr := freezer.Freeze(within, in.id)
		if cancel(); freezeErr != nil && !isNotFound(freezeErr) {
			return fmt.Errorf("freeze sandbox %s: %w", in.id, freezeErr)
		}
	}
	return do()
}
