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

// The saves of memory end early. They leave the last tenth of the time for stopping the guests, or the last quarter if the checkpoints
// must also be copied to other nodes.
const stopTimeShare, copyTimeShare = 10, 4

// Saved is the result of saving a node's guests.
type Saved struct {
	// Of the Sandboxes that were running, FilesOnly have lost their processes, and Unsaved still run.
	Sandboxes, FilesOnly, Unsaved int
	VMs                           []types.VMID
}

// saveRun is one execution of a saveplan.Plan.
type saveRun struct {
	*evacuator

	cause types.Cause
	// memoryBy is the deadline for the saves of memory.
	memoryBy time.Time
	// maxWait is how long the run waits for a snapshot or a recovery point before it cancels that.
	maxWait time.Duration
	// stops limits how many guests are stopped concurrently.
	stops chan struct{}

	savedMu sync.Mutex
	saved   Saved
}

func saveSlots() int { return max(saveplan.MinSlots, runtime.GOMAXPROCS(0)) }

// saveAll pauses the running sandboxes and shuts down the VMs, by the deadline of ctx. If ctx is canceled instead, no sandbox loses its memory.
func (ev *evacuator) saveAll(ctx context.Context, cause types.Cause) Saved {
	ctx, cancel := context.WithTimeout(ctx, types.MaxEvacuationDeadline)
	defer cancel()
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	sr := &saveRun{evacuator: ev, cause: cause, memoryBy: deadline.Add(-left / stopTimeShare), maxWait: left / stopTimeShare, stops: make(chan struct{}, recoverConcurrency)}
	if agentv1.Evacuation(ev.evacuation.Load()) == agentv1.Evacuation_EVACUATION_LEAVING {
		sr.memoryBy = deadline.Add(-left / copyTimeShare)
	}
	var each sync.WaitGroup
	if ev.vms != nil {
		each.Go(func() { sr.saved.VMs = ev.vms.Interrupt(ctx) })
	}
	var planned []*instance
	for _, in := range ev.instances() {
		if r := in.record(); r.BuildID == "" && !r.State.Ended() { // a canceled build removes its sandbox
			planned = append(planned, in)
		}
	}
	plan, jobs := saveplan.New(ev.sizes(planned), saveplan.Limits{Slots: saveSlots(), MemoryBy: sr.memoryBy, Free: ev.disk.Free})
	for i, in := range planned {
		each.Go(func() {
			defer jobs[i].Done()
			sr.saveOne(ctx, in, jobs[i])
		})
	}
	plan.Run()
	each.Wait()
	return sr.saved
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
	return saveplan.Predict(a.evacuator.sizes(running), a.disk.Free(), saveSlots())
}

// SaveForStop saves everything as for a reboot, before the daemon is stopped. If a sandbox cannot be saved or ctx is canceled, the node
// resumes its work, and complete is false.
func (a *Agent) SaveForStop(ctx context.Context) (saved Saved, complete bool) {
	ev := a.evacuator
	ctx, done := ev.begin(ctx, errdefs.Unavailablef("the daemon is stopping"))
	defer done()
	evacuated := ev.evacuating()
	if !evacuated {
		ev.setPhase(agentv1.Evacuation_EVACUATION_REBOOTING)
	}
	saved = ev.saveAll(ctx, types.CauseShutdown)
	if complete = saved.Unsaved == 0 && !errors.Is(ctx.Err(), context.Canceled); !complete && !evacuated {
		ev.cancelEvacuation()
	}
	return saved, complete
}

// preemptible returns a context for long work that holds sandboxes' locks. An evacuation cancels it.
func (ev *evacuator) preemptible(ctx context.Context) (inner context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	ev.preemptions.Store(&cancel, nil)
	if err := ev.checkNotEvacuating(); err != nil {
		cancel(err)
	}
	return ctx, func() {
		ev.preemptions.Delete(&cancel)
		cancel(nil)
	}
}

// preempt cancels the preemptible contexts if the node is being evacuated.
func (ev *evacuator) preempt() {
	for key := range ev.preemptions.Range {
		if cancel, ok := key.(*context.CancelCauseFunc); ok && ev.evacuating() {
			(*cancel)(ev.checkNotEvacuating())
		}
	}
}
