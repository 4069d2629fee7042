package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Resize reboots a sandbox from its files with the same or other resources. It rejects a size that does not fit before it stops any process.
func (a *Agent) Resize(ctx context.Context, req *agentv1.ResizeRequest) (*agentv1.ResizeResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx, opUpdate)
	}
	if err != nil {
		return nil, err
	}
	defer a.release(in)
	size := wire.ResourcesFromWire(req.GetResources())
	if err = a.saver.checkResize(ctx, in, size, req.GetPermitted()); err == nil {
		err = a.saver.resize(context.WithoutCancel(ctx), in, size)
	}
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.ResizeResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

func (sv *saver) checkResize(ctx context.Context, in *instance, size types.Resources, permitted bool) error {
	r, totals := in.record(), sv.journal.Totals()
	freed := totals.KeptFor(&r)
	switch {
	case size.MilliCPU <= 0 || size.MemoryBytes <= 0:
		return errdefs.Invalidf("resources %+v: each must be above zero", size)
	case size.DiskBytes < r.Resources.DiskBytes:
		return errdefs.Invalidf("a disk cannot shrink: it has %s, and %s was requested", types.FormatBytes(r.Resources.DiskBytes), types.FormatBytes(size.DiskBytes))
	case r.State == types.StateRunning && in.alive():
		freed = totals.ReusableBy(&r, size)
	case r.State != types.StatePaused:
		return in.stateError(&r)
	case r.Guarded && !permitted:
		return errGuarded(&r)
	}
	if err := sv.guests.checkGPUs(ctx, &r, size); err != nil {
		return err
	}
	if why := sv.journal.Shortfall(size, freed); why != "" {
		return errdefs.Exhaustedf("its node lacks capacity: %s", why)
	}
	if _, err := sv.guests.mountsOf(ctx, &r); err != nil { // a host directory may be gone since it was mounted
		return err
	}
	return errors.Join(sv.checkDamage(ctx, in), sv.checkImage(ctx, &r), sv.checkNotEvacuating())
}

// resize consists of ordinary pauses and resumes. Each records the state that the sandbox must end in, so a crash at any point only delays
// that.
//
// Preconditions: the caller holds in.op.
func (sv *saver) resize(ctx context.Context, in *instance, size types.Resources) error {
	err := sv.bootWithSize(ctx, in, size)
	return errors.Join(err, sv.pauseAgain(ctx, in))
}

// bootWithSize boots a sandbox from its files. One that does not boot with the new size gets its old one back.
func (sv *saver) bootWithSize(ctx context.Context, in *instance, size types.Resources) error {
	before, cause := in.record(), types.CauseRestart
	if before.State == types.StatePaused && !before.Interrupted {
		cause = types.CauseRequest
	}
	resume := func(cold bool) error {
		r := in.record()
		w := &resumeSpec{lifetime: timeLeft(&r), interrupted: true, cold: cold}
		if !cause.Temporary() { // it must not expire immediately if its next pause fails
			w.timeout, w.pauseAgain = max(w.timeout, r.WakeTimeout()), before.PausedKind
		}
		return sv.resumePaused(ctx, in, w)
	}
	if cold := sv.guests.canExtract(&before); before.PausedKind == types.CheckpointMemory {
		if err := resume(cold); err != nil || cold && size == before.Resources {
			return err
		}
	}
	if in.record().State == types.StateRunning {
		if err := sv.pause(ctx, in, types.CheckpointFiles, cause, ""); err != nil {
			return err
		}
	}
	err := sv.putSize(ctx, in, size)
	if err == nil {
		err = resume(true)
	}
	if err == nil {
		return nil
	}
	back := sv.putSize(ctx, in, before.Resources)
	if back == nil && cause.Temporary() {
		if back = resume(true); back == nil && size == before.Resources {
			return nil
		}
	}
	if back != nil {
		return fmt.Errorf("it is paused with its files, and `cloister sandbox resume` boots it: %w", errors.Join(err, back))
	}
	return err
}

// pauseAgain pauses a sandbox that runs only for its restart. If that fails, it keeps running like any other.
//
// Preconditions: the caller holds in.op.
func (sv *saver) pauseAgain(ctx context.Context, in *instance) error {
	r := in.record()
	if r.PauseAgain == "" || r.State != types.StateRunning {
		return nil
	}
	err := sv.pause(ctx, in, r.PauseAgain, types.CauseRequest, "")
	if r = in.record(); r.State == types.StateRunning {
		r.PauseAgain = ""
		err = errors.Join(err, sv.put(ctx, in, r))
	}
	return err
}

// putSize records the resources of a sandbox that is paused with its files.
func (sv *saver) putSize(ctx context.Context, in *instance, size types.Resources) error {
	r := in.record()
	if r.Resources == size {
		return nil
	}
	r.Resources = size
	return sv.apply(ctx, in, r, transition{event: "resized", line: "sandbox resized to " + sizeText(size)})
}

func sizeText(size types.Resources) string {
	gpus := ""
	if size.GPUs > 0 {
		gpus = types.FormatGPUs(size.GPUs) + ", "
	}
	return fmt.Sprintf("%g CPUs, %s%s of memory and %s of disk", float64(size.MilliCPU)/1000, gpus, types.FormatBytes(size.MemoryBytes), types.FormatBytes(size.DiskBytes))
}
