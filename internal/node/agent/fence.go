package agent

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// fenceInterval is how often the node checks whether its sandboxes' volumes have moved to another node.
const fenceInterval = 10 * time.Second

// watchVolumes stops sandboxes whose volumes now belong to another node. This happens when a partitioned node is declared dead and removed.
// Only the node itself can then stop its sandboxes.
func (a *Agent) watchVolumes(ctx context.Context) error {
	t := time.NewTicker(fenceInterval)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
		for _, in := range a.instances() {
			if in.alive() && a.checkVolumeOwner(ctx, in) != nil && in.tryLock(opStop) { // otherwise the next check handles it
				a.fence(ctx, in)
			}
		}
	}
}

// checkVolumeOwner returns an error if one of a sandbox's volumes now belongs to another node.
func (a *Agent) checkVolumeOwner(ctx context.Context, in *instance) error {
	r := in.record()
	if r.State != types.StateRunning {
		return nil
	}
	for _, v := range r.Volumes {
		if err := a.CheckOwner(ctx, v.Volume); err != nil {
			return err
		}
	}
	return nil
}

// fence stops the sandbox if it still uses a volume of another node.
//
// Preconditions: the caller holds in.op. fence releases it.
func (a *Agent) fence(ctx context.Context, in *instance) {
	defer a.release(in)
	if why := a.checkVolumeOwner(ctx, in); why != nil {
		a.retryLater(ctx, in, a.guests.stop(ctx, in, journal.Ending{State: types.StateLost, Cause: types.CauseHostFailure, Reason: why.Error(), Type: "lost"}))
	}
}
