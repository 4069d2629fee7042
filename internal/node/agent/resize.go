package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Resize reboots a sandbox from its files with other resources. It rejects a size that does not fit before it stops any process.
func (a *Agent) Resize(ctx context.Context, req *agentv1.ResizeRequest) (*agentv1.ResizeResponse, error) {
	a.syncClock(ctx)
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx)
	}
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	defer a.release(in)
	size := wire.ResourcesFromWire(req.GetResources())
	if err = a.saver.checkResize(ctx, in, size, req.GetPermitted()); err == nil {
		err = a.saver.resize(context.WithoutCancel(ctx), in, size)
	}
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	r := in.record()
	return &agentv1.ResizeResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

func (sv *saver) checkResize(ctx context.Context, in *instance, size types.Resources, permitted bool) error {
	r := in.record()
	var freed journal.Amount
	switch {
	case size.MilliCPU <= 0 || size.MemoryBytes <= 0:
		return errdefs.Invalidf("resources %+v: each must be above zero", size)
	case size.DiskBytes < r.Resources.DiskBytes:
		return errdefs.Invalidf("a disk cannot shrink: it has %s, and %s was requested", types.FormatBytes(r.Resources.DiskBytes), types.FormatBytes(size.DiskBytes))
	case r.State == types.StateRunning && in.alive():
		freed = journal.Amount{Sandboxes: 1, Resources: r.Resources}
	case r.State != types.StatePaused:
		return in.stateError(&r)
	case r.Guarded && !permitted:
		return errGuarded(&r)
	}
	if why := sv.journal.Shortfall(size, freed); why != "" {
		return errdefs.Exhaustedf("its node lacks capacity: %s", why)
	}
	if _, err := sv.guests.mountsOf(ctx, &r); err != nil { // a host directory may be gone since it was mounted
		return err
	}
	return sv.checkNotEvacuating()
}

// resize consists of ordinary pauses and resumes, so a crash at any point leaves a sandbox that runs or can be resumed. A sandbox that does
// not boot with the new size gets its old one back.
//
// Preconditions: the caller holds in.op.
func (sv *saver) resize(ctx context.Context, in *instance, size types.Resources) error {
	before := in.record()
	resume := func(cold bool) error {
		r := in.record()
		left := timeLeft(&r)
		if before.State == types.StatePaused { // it must not expire immediately if its next pause fails
			left.timeout = max(left.timeout, r.WakeTimeout())
		}
		return sv.resumePaused(ctx, in, &resumeSpec{lifetime: left, interrupted: true, cold: cold})
	}
	if before.PausedKind == types.CheckpointMemory {
		if err := resume(sv.guests.canExtract(&before)); err != nil {
			return err
		}
	}
	if in.record().State == types.StateRunning {
		if err := sv.pause(ctx, in, types.CheckpointFiles, ""); err != nil {
			return err
		}
	}
	err := sv.putSize(ctx, in, size)
	if err == nil {
		err = resume(true)
	}
	if err != nil {
		back := sv.putSize(ctx, in, before.Resources)
		if back == nil && before.State == types.StateRunning {
			back = resume(true)
		}
		if back != nil {
			return fmt.Errorf("it is paused with its files, and `cloister sandbox resume` boots it: %w", errors.Join(err, back))
		}
		return err
	}
	if before.State == types.StatePaused && !before.Interrupted {
		return sv.pause(ctx, in, before.PausedKind, "")
	}
	return nil
}

// putSize records the resources of a sandbox that is paused with its files.
func (sv *saver) putSize(ctx context.Context, in *instance, size types.Resources) error {
	r := in.record()
	if r.Resources == size {
		return nil
	}
	r.Resources = size
	r.Generation++
	r.Append(journal.Line{Time: now(), Level: "info", Message: "sandbox resized to " + sizeText(size)})
	return sv.put(ctx, in, r, journal.Change{Type: "resized", Time: now(), Sandbox: r.Sandbox})
}

func sizeText(size types.Resources) string {
	return fmt.Sprintf("%g CPUs, %s of memory and %s of disk", float64(size.MilliCPU)/1000, types.FormatBytes(size.MemoryBytes), types.FormatBytes(size.DiskBytes))
}
