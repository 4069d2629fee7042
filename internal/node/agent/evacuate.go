package agent

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/shortage"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

const (
	// evacuationPoll is how often an evacuation checks its progress.
	evacuationPoll = 250 * time.Millisecond
	// powerOffWait is how long a host that powers off waits for a server that does not respond.
	powerOffWait = 5 * time.Second
)

// vms are the node's VMs.
type vms interface {
	// Interrupt shuts down the running VMs by the deadline of ctx, and returns them. They start again with the next process, or with Continue.
	Interrupt(ctx context.Context) []types.VMID
	Continue()
	shortage.VMs
}

// evacuator saves the node's sandboxes and VMs before its host shuts down or disappears.
type evacuator struct {
	*registry
	guests *guests
	pools  *pools
	saver  *saver
	vms    vms // may be nil

	// active has capacity 1, and is held during an evacuation. cancel cancels that evacuation.
	active chan struct{}
	cancel atomic.Pointer[context.CancelCauseFunc]
	// progress is from the server's last response. reported, of capacity 1, is signaled with each response.
	progress atomic.Pointer[nodev1.EvacuationProgress]
	reported chan struct{}
	// preemptions has a pointer to the cancel function of each preemptible context.
	preemptions sync.Map
}

func (rg *registry) evacuating() bool {
	return agentv1.Evacuation(rg.evacuation.Load()) != agentv1.Evacuation_EVACUATION_UNSPECIFIED
}

// checkNotEvacuating returns ErrExhausted during an evacuation, so that the server tries another node.
func (rg *registry) checkNotEvacuating() error {
	if rg.evacuating() {
		return errdefs.Exhaustedf("node %s is being evacuated, or its host is shutting down", rg.cfg.Name)
	}
	return nil
}

// setPhase changes the phase of the evacuation, and reports it.
func (ev *evacuator) setPhase(phase agentv1.Evacuation) {
	ev.evacuation.Store(int32(phase))
	ev.preempt()
	ev.wakeReporters()
	ev.wakeReconciler()
}

// cancelEvacuation lets the node start sandboxes and VMs again.
func (ev *evacuator) cancelEvacuation() {
	ev.setPhase(agentv1.Evacuation_EVACUATION_UNSPECIFIED)
	if ev.vms != nil {
		ev.vms.Continue()
	}
}

// observe records the progress from a server's response.
func (ev *evacuator) observe(p *nodev1.EvacuationProgress) {
	ev.progress.Store(p)
	signal(ev.reported)
}

// begin cancels the evacuation in flight with a cause, waits for it, and starts a new one.
func (ev *evacuator) begin(ctx context.Context, cause error) (inner context.Context, done func()) {
	if cancel := ev.cancel.Load(); cancel != nil {
		(*cancel)(cause)
	}
	ev.active <- struct{}{}
	ctx, cancel := context.WithCancelCause(ctx)
	ev.cancel.Store(&cancel)
	return ctx, func() {
		cancel(nil)
		<-ev.active
	}
}

// Evacuate saves everything and waits until the server has stored it elsewhere, or it cancels an evacuation. The caller cannot cancel it.
func (a *Agent) Evacuate(ctx context.Context, req *agentv1.EvacuateRequest) (*agentv1.EvacuateResponse, error) {
	ev := a.evacuator
	limit, err := fromWireWait(req.GetDeadline(), 0, types.MaxEvacuationDeadline)
	if err == nil && (a.stopping.Load() || agentv1.Evacuation(ev.evacuation.Load()) == agentv1.Evacuation_EVACUATION_REBOOTING) {
		err = errdefs.Unavailablef("node %s is shutting down", a.cfg.Name)
	}
	if err != nil {
		return nil, err
	}
	if req.GetCancel() {
		_, done := ev.begin(ctx, errdefs.Conflictf("the evacuation was canceled"))
		defer done()
		ev.cancelEvacuation()
		return &agentv1.EvacuateResponse{Load: a.Load()}, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	ctx, done := ev.begin(ctx, errdefs.Conflictf("another evacuation has started"))
	defer done()
	resp, _ := ev.evacuate(ctx, types.CauseEvacuation, limit)
	return resp, nil
}

// SaveForShutdown saves everything before the host shuts down, by the deadline of ctx, and leaves no guest. Unless the host
// reboots, it also waits for copies elsewhere.
func (a *Agent) SaveForShutdown(ctx context.Context, reboot bool) {
	const cause = types.CauseShutdown
	ev, startedAt := a.evacuator, time.Now()
	ctx, done := ev.begin(ctx, errdefs.Unavailablef("the host is shutting down"))
	defer done()
	var saved Saved
	if reboot {
		if !ev.evacuating() {
			ev.setPhase(agentv1.Evacuation_EVACUATION_REBOOTING)
		}
		saved = ev.saveAll(ctx, cause)
	} else {
		_, saved = ev.evacuate(ctx, cause, powerOffWait)
	}
	a.stopping.Store(true)
	lost := ev.stopUnsavedGuests(context.WithoutCancel(ctx))
	a.log.InfoContext(ctx, "sandboxes saved for the shutdown of the host", slog.Int("paused", a.journal.Totals().Paused), slog.Int("not_saved", lost),
		slog.Int("files_only", saved.FilesOnly), slog.Duration("after", time.Since(startedAt)))
}

// evacuate saves everything, and waits until the server has stored it elsewhere or has not responded for timeout.
func (ev *evacuator) evacuate(ctx context.Context, cause types.Cause, timeout time.Duration) (*agentv1.EvacuateResponse, Saved) {
	ev.setPhase(agentv1.Evacuation_EVACUATION_LEAVING)
	before := ev.sandboxes()
	saved := ev.saveAll(ctx, cause)
	resp, pending := ev.result(before)
	for respondedAt := time.Now(); pending && time.Since(respondedAt) < timeout && ctx.Err() == nil; {
		ev.wakeReporters()
		retry.Wait(ctx, evacuationPoll)
		select {
		case <-ev.reported:
			respondedAt = time.Now()
		default:
		}
		resp, pending = ev.result(before)
	}
	for _, id := range saved.VMs {
		resp.VmIds = append(resp.VmIds, string(id))
	}
	if !pending && len(resp.GetRemaining()) == 0 {
		ev.setPhase(agentv1.Evacuation_EVACUATION_COMPLETE)
	}
	return resp, saved
}

// sandboxes returns the instances that belong to users.
func (ev *evacuator) sandboxes() []*instance {
	return slices.DeleteFunc(ev.instances(), func(in *instance) bool {
		r := in.record()
		return r.Gone() || r.Warm || r.BuildID != ""
	})
}

// result compares the sandboxes with the server's progress. pending means that waiting may improve the result.
func (ev *evacuator) result(before []*instance) (resp *agentv1.EvacuateResponse, pending bool) {
	p := ev.progress.Load()
	resp = &agentv1.EvacuateResponse{}
	stuck := map[string]bool{}
	for _, one := range p.GetStuck() {
		stuck[one.GetId()] = true
		resp.Remaining = append(resp.Remaining, one)
	}
	addRemaining := func(kind, id, reason string) {
		resp.Remaining = append(resp.Remaining, &agentv1.Remaining{Kind: kind, Id: id, Reason: reason})
	}
	for _, id := range p.GetCopying() {
		addRemaining("snapshot", id, "it was not copied in time")
	}
	pending = p == nil || len(p.GetCopying()) > 0
	for _, in := range before {
		switch r, id := in.record(), string(in.id); {
		case r.Gone() || r.State == types.StateCreating || stuck[id]:
		case !ev.has(in) || slices.Contains(p.GetStored(), id):
			resp.SandboxIds = append(resp.SandboxIds, id)
		case r.State != types.StatePaused && r.State != types.StateMigrating && !r.Recoverable():
			addRemaining("sandbox", id, "it could not be saved in time; its log has the cause")
		case p == nil:
			addRemaining("sandbox", id, "it is saved on this host, but no server has responded")
		default:
			addRemaining("sandbox", id, "it is saved on this host, but was not copied in time")
			pending = true
		}
	}
	slices.Sort(resp.GetSandboxIds())
	return resp, pending
}

// stopUnsavedGuests stops the guests that were not saved, because a frozen one would ignore SIGTERM and delay the shutdown. It returns how many
// sandboxes lost their guest.
func (ev *evacuator) stopUnsavedGuests(ctx context.Context) (lost int) {
	ctx, cancel := context.WithTimeout(ctx, powerOffWait)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(recoverConcurrency)
	for _, in := range ev.sandboxes() {
		if in.record().State == types.StateRunning {
			lost++
		}
		g.Go(func() error { ev.stopUnsaved(ctx, in); return nil })
	}
	_ = g.Wait() // each failure is logged
	return lost
}

func (ev *evacuator) stopUnsaved(ctx context.Context, in *instance) {
	if r := in.record(); r.Inactive() && !in.needsCleanup() || in.lock(ctx, opStop) != nil {
		return
	}
	var err error
	switch r := in.record(); {
	case r.State == types.StateRunning:
		err = ev.guests.markLost(ctx, in, "its host was shut down before the sandbox could be saved")
	case !r.State.Ended():
		err = ev.saver.stopGuest(ctx, in) // the next process finds the guest gone
	}
	ev.retryLater(ctx, in, err)
	ev.release(in)
}
