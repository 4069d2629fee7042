package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// evacuationPoll is how often an evacuation checks its progress.
	evacuationPoll = 250 * time.Millisecond
	// serverSilence is how long a host that powers off waits for a server that does not respond.
	serverSilence = 5 * time.Second
)

// vms are the node's VMs.
type vms interface {
	// Interrupt shuts down the running VMs by the deadline of ctx, and returns them. They start again with the next process, or with Continue.
	Interrupt(ctx context.Context) []types.VMID
	Continue()
}

// evacuator saves the node's sandboxes and VMs before its host shuts down or disappears.
type evacuator struct {
	*registry
	guests *guests
	pools  *pools
	saver  *saver
	vms    vms // may be nil

	// turn has capacity 1, and is held during an evacuation. cancel ends the one that holds it.
	turn   chan struct{}
	cancel atomic.Pointer[context.CancelCauseFunc]
	// progress is from the server's last response. reported, of capacity 1, is signaled with each response.
	progress atomic.Pointer[nodev1.EvacuationProgress]
	reported chan struct{}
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

func (ev *evacuator) enter(phase agentv1.Evacuation) {
	ev.evacuation.Store(int32(phase))
	ev.wakeReporters()
	ev.wakeReconciler()
}

// observe takes the progress from a server's response.
func (ev *evacuator) observe(p *nodev1.EvacuationProgress) {
	ev.progress.Store(p)
	signal(ev.reported)
}

// begin ends the evacuation in flight and takes its place.
func (ev *evacuator) begin(ctx context.Context, cause error) (inner context.Context, done func()) {
	if cancel := ev.cancel.Load(); cancel != nil {
		(*cancel)(cause)
	}
	ev.turn <- struct{}{}
	ctx, cancel := context.WithCancelCause(ctx)
	ev.cancel.Store(&cancel)
	return ctx, func() {
		cancel(nil)
		<-ev.turn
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
		return nil, wire.ToConnectError(err)
	}
	if req.GetCancel() {
		_, done := ev.begin(ctx, errdefs.Conflictf("the evacuation was canceled"))
		defer done()
		ev.enter(agentv1.Evacuation_EVACUATION_UNSPECIFIED)
		if ev.vms != nil {
			ev.vms.Continue()
		}
		return &agentv1.EvacuateResponse{Load: a.Load()}, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	ctx, done := ev.begin(ctx, errdefs.Conflictf("another evacuation has started"))
	defer done()
	return ev.leave(ctx, types.CauseEvacuation, limit), nil
}

// SaveForShutdown saves everything before the host shuts down, by the deadline of ctx, and leaves no guest. If the host may not return, it also
// waits for copies elsewhere.
func (a *Agent) SaveForShutdown(ctx context.Context, returns bool) {
	const cause = types.CauseShutdown
	ev, startedAt := a.evacuator, time.Now()
	ctx, done := ev.begin(ctx, errdefs.Unavailablef("the host is shutting down"))
	defer done()
	if returns {
		if !ev.evacuating() {
			ev.enter(agentv1.Evacuation_EVACUATION_REBOOTING)
		}
		ev.saveAll(ctx, cause)
	} else {
		ev.leave(ctx, cause, serverSilence)
	}
	a.stopping.Store(true)
	lost := ev.stopRest(context.WithoutCancel(ctx))
	a.log.InfoContext(ctx, "sandboxes saved for the shutdown of the host", slog.Int("paused", a.journal.Totals().Paused), slog.Int("not_saved", lost),
		slog.Duration("after", time.Since(startedAt)))
}

// leave saves everything, and waits until the server has stored it elsewhere or has not responded for the given time.
func (ev *evacuator) leave(ctx context.Context, cause types.Cause, silence time.Duration) *agentv1.EvacuateResponse {
	ev.enter(agentv1.Evacuation_EVACUATION_LEAVING)
	before := ev.sandboxes()
	stopped := ev.saveAll(ctx, cause)
	resp, pending := ev.result(before)
	for heard := time.Now(); pending && time.Since(heard) < silence && ctx.Err() == nil; {
		ev.wakeReporters()
		retry.Wait(ctx, evacuationPoll)
		select {
		case <-ev.reported:
			heard = time.Now()
		default:
		}
		resp, pending = ev.result(before)
	}
	for _, id := range stopped {
		resp.VmIds = append(resp.VmIds, string(id))
	}
	if !pending && len(resp.GetRemaining()) == 0 {
		ev.enter(agentv1.Evacuation_EVACUATION_COMPLETE)
	}
	return resp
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
	remains := func(kind, id, reason string) {
		resp.Remaining = append(resp.Remaining, &agentv1.Remaining{Kind: kind, Id: id, Reason: reason})
	}
	for _, id := range p.GetCopying() {
		remains("snapshot", id, "it was not copied in time")
	}
	pending = p == nil || len(p.GetCopying()) > 0
	for _, in := range before {
		switch r, id := in.record(), string(in.id); {
		case r.Gone() || r.State == types.StateCreating || stuck[id]:
		case !ev.has(in) || slices.Contains(p.GetStored(), id):
			resp.SandboxIds = append(resp.SandboxIds, id)
		case r.State != types.StatePaused && r.State != types.StateMigrating && !r.Recoverable():
			remains("sandbox", id, "it could not be saved in time; its log has the cause")
		case p == nil:
			remains("sandbox", id, "it is saved on this host, but no server has responded")
		default:
			remains("sandbox", id, "it is saved on this host, but was not copied in time")
			pending = true
		}
	}
	slices.Sort(resp.GetSandboxIds())
	return resp, pending
}

// saveAll pauses the running sandboxes and shuts down the VMs, until ctx is done. It returns the VMs.
func (ev *evacuator) saveAll(ctx context.Context, cause types.Cause) (stopped []types.VMID) {
	var machines sync.WaitGroup
	if ev.vms != nil {
		machines.Go(func() { stopped = ev.vms.Interrupt(ctx) })
	}
	all := ev.instances()
	size := make(map[*instance]int64, len(all))
	for _, in := range all {
		size[in] = in.usedBytes()
	}
	slices.SortFunc(all, func(a, b *instance) int { return cmp.Compare(size[a], size[b]) }) // the most sandboxes before the deadline
	var g errgroup.Group
	g.SetLimit(max(4, runtime.GOMAXPROCS(0)))
	for _, in := range all {
		g.Go(func() error {
			for !ev.saveOne(ctx, in, cause) && retry.Wait(ctx, evacuationPoll) { // the condition does the work
			}
			return nil
		})
	}
	_ = g.Wait() // each failure is in its sandbox's log
	machines.Wait()
	return stopped
}

// saveOne pauses a sandbox and removes its guest. It reports false if the sandbox is in a transition, after which it may run.
func (ev *evacuator) saveOne(ctx context.Context, in *instance, cause types.Cause) (settled bool) {
	if ctx.Err() != nil || in.lock(ctx) != nil {
		return true
	}
	defer ev.release(in)
	switch r := in.record(); {
	case !ev.has(in) || r.BuildID != "":
	case r.Warm:
		ev.pools.forgetWarm(in)
		ev.retryLater(ctx, in, ev.guests.clear(ctx, in))
	case r.State == types.StateRunning && in.alive():
		ev.interrupt(ctx, in, cause)
	case r.State == types.StatePausing, r.State == types.StateResuming, isLiveMove(&r):
		return false
	}
	if in.record().State == types.StatePaused {
		ev.retryLater(ctx, in, ev.saver.cleanUpGuest(ctx, in))
	}
	return true
}

// interrupt pauses a sandbox so that the server resumes it later. If its memory cannot be saved, it saves the files.
//
// Preconditions: the caller holds in.op.
func (ev *evacuator) interrupt(ctx context.Context, in *instance, cause types.Cause) {
	reason := "its node was evacuated"
	if cause == types.CauseShutdown {
		reason = "its host was shut down"
	}
	defer context.AfterFunc(ctx, func() { in.interrupt(errdefs.Unavailablef("no time was left: %v", context.Cause(ctx))) })()
	for _, kind := range slices.Compact([]types.CheckpointKind{in.record().Engine.BestCheckpoint(), types.CheckpointFiles}) {
		r := in.record()
		if r.State != types.StateRunning || !in.alive() || ctx.Err() != nil {
			return
		}
		err := ev.saver.pause(ctx, in, kind, cause, reason)
		if err == nil {
			return
		}
		reason = fmt.Sprintf("%s; only its files were saved: %.*s", reason, maxReasonBytes, err.Error())
	}
}

// stopRest stops the guests that were not saved, because a frozen one would ignore SIGTERM and delay the shutdown. It returns how many
// sandboxes lost their guest.
func (ev *evacuator) stopRest(ctx context.Context) (lost int) {
	ctx, cancel := context.WithTimeout(ctx, serverSilence)
	defer cancel()
	for _, in := range ev.sandboxes() {
		if r := in.record(); r.Inactive() && !in.needsCleanup() || in.lock(ctx) != nil {
			continue
		}
		var err error
		switch r := in.record(); {
		case r.State == types.StateRunning:
			lost++
			err = ev.guests.markLost(ctx, in, "its host was shut down before the sandbox could be saved")
		case !r.State.Ended():
			err = ev.saver.stopGuest(ctx, in) // the next process finds the guest gone
		}
		ev.retryLater(ctx, in, err)
		ev.release(in)
	}
	return lost
}

// usedBytes returns the memory and disk usage of the latest sample, or 0 if there is none.
func (in *instance) usedBytes() int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	s := &in.samples
	if len(s.points) == 0 {
		return 0
	}
	p := s.points[(s.oldest+len(s.points)-1)%len(s.points)]
	return p.memory + p.disk
}
