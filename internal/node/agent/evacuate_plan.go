package agent

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/saveplan"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// The saves of memory leave one part in so many of the time: for stopping the guests, or also for the copies to other nodes.
const stopShare, copyShare = 10, 4

// Saved is the result of saving a node's guests.
type Saved struct {
	// Of the Sandboxes that were running, FilesOnly have lost their processes, and Unsaved still run.
	Sandboxes, FilesOnly, Unsaved int
	VMs                           []types.VMID
}

// rescue is one execution of a saveplan.Plan.
type rescue struct {
	*evacuator

	cause    types.Cause
	memoryBy time.Time
	// patience is how long a snapshot or a recovery point may delay its sandbox.
	patience time.Duration
	// stops limits the guests that are being stopped.
	stops chan struct{}

	savedMu sync.Mutex
	saved   Saved
}

func saveSlots() int { return max(4, runtime.GOMAXPROCS(0)) }

// saveAll pauses the running sandboxes and shuts down the VMs, by the deadline of ctx. If ctx is canceled instead, no sandbox loses its memory.
func (ev *evacuator) saveAll(ctx context.Context, cause types.Cause) Saved {
	ctx, cancel := context.WithTimeout(ctx, types.MaxEvacuationDeadline)
	defer cancel()
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	rs := &rescue{evacuator: ev, cause: cause, memoryBy: deadline.Add(-left / stopShare), patience: left / stopShare, stops: make(chan struct{}, recoverConcurrency)}
	if agentv1.Evacuation(ev.evacuation.Load()) == agentv1.Evacuation_EVACUATION_LEAVING {
		rs.memoryBy = deadline.Add(-left / copyShare)
	}
	var each sync.WaitGroup
	if ev.vms != nil {
		each.Go(func() { rs.saved.VMs = ev.vms.Interrupt(ctx) })
	}
	var planned []*instance
	for _, in := range ev.instances() {
		if r := in.record(); r.BuildID == "" && !r.State.Ended() { // a canceled build removes its own
			planned = append(planned, in)
		}
	}
	plan, jobs := saveplan.New(ev.sizes(planned), saveplan.Limits{Slots: saveSlots(), MemoryBy: rs.memoryBy, Free: ev.cfg.FreeDisk})
	for i, in := range planned {
		each.Go(func() {
			defer jobs[i].Done()
			rs.saveOne(ctx, in, jobs[i])
		})
	}
	plan.Run()
	each.Wait()
	return rs.saved
}

// sizes estimates what the saves of sandboxes write.
func (ev *evacuator) sizes(all []*instance) []saveplan.Size {
	sizes := make([]saveplan.Size, len(all))
	for i, in := range all {
		sizes[i] = ev.guests.saveSize(in)
	}
	return sizes
}

// PredictShutdown returns what a shutdown of the host would save now.
func (a *Agent) PredictShutdown() saveplan.Forecast {
	var running []*instance
	for _, in := range a.instances() {
		if in.record().State == types.StateRunning {
			running = append(running, in)
		}
	}
	return saveplan.Predict(a.evacuator.sizes(running), a.cfg.FreeDisk(), saveSlots())
}

// SaveForStop saves everything as for a reboot, before the daemon is stopped. If a sandbox cannot be saved or ctx is canceled, the node
// resumes its work, and complete is false.
func (a *Agent) SaveForStop(ctx context.Context) (saved Saved, complete bool) {
	ev := a.evacuator
	ctx, done := ev.begin(ctx, errdefs.Unavailablef("the daemon is stopping"))
	defer done()
	evacuated := ev.evacuating()
	if !evacuated {
		ev.enter(agentv1.Evacuation_EVACUATION_REBOOTING)
	}
	saved = ev.saveAll(ctx, types.CauseShutdown)
	if complete = saved.Unsaved == 0 && !errors.Is(ctx.Err(), context.Canceled); !complete && !evacuated {
		ev.resumeWork()
	}
	return saved, complete
}

// preemptible returns a context for long work that holds sandboxes' locks. An evacuation cancels it.
func (ev *evacuator) preemptible(ctx context.Context) (inner context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	ev.work.Store(&cancel, nil)
	if err := ev.checkNotEvacuating(); err != nil {
		cancel(err)
	}
	return ctx, func() {
		ev.work.Delete(&cancel)
		cancel(nil)
	}
}

// preempt cancels that work if the node is being evacuated.
func (ev *evacuator) preempt() {
	for key := range ev.work.Range {
		if cancel, ok := key.(*context.CancelCauseFunc); ok && ev.evacuating() {
			(*cancel)(ev.checkNotEvacuating())
		}
	}
}
