package vms

import (
	"context"

	"github.com/cloister-dev/cloister/internal/quota"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// within carries out what makes a machine run, where the quota of its project has room for it, or some was reserved.
func (vs *VMs) within(ctx context.Context, v *sandbox.VM, reserve string, run func() error) error {
	place, err := vs.cluster.Quotas.Take(ctx, quota.Ask{Project: v.Project, Size: v.Size(), Sandbox: sandbox.ID(v.ID), Reserve: reserve})
	if err != nil {
		return err
	}
	if err := run(); err != nil {
		place.Free() // what runs nevertheless is known by what its node says
		return err
	}
	place.Made(sandbox.ID(v.ID))
	return nil
}

// know tells the quotas what a machine holds: as a sandbox does that runs or, turned off, one that is paused. Each snapshot holds as much of the disk as the
// machine does.
func (vs *VMs) know(f *found) {
	if f.moving { // it holds what it held, whatever its two copies do
		return
	}
	state := sandbox.StateRunning
	if f.status.State.Off() {
		state = sandbox.StatePaused
	}
	size := f.vm.Size()
	size.DiskBytes *= int64(1 + len(f.snapshots))
	vs.cluster.Quotas.Know(&sandbox.Sandbox{ID: sandbox.ID(f.vm.ID), Project: f.vm.Project, State: state, Resources: size})
}

// count is know for all machines of a node, and for those that it has no more.
func (vs *VMs) count(before, now *node) {
	for _, f := range now.machines {
		vs.know(&f)
	}
	if before == nil {
		return
	}
	for id, f := range before.machines {
		if _, there := now.machines[id]; !there && !f.moving {
			vs.cluster.Quotas.Know(&sandbox.Sandbox{ID: sandbox.ID(id), Project: f.vm.Project, State: sandbox.StateDeleted})
		}
	}
}
