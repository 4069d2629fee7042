package vms

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

// withQuota calls run, which starts a VM, if the VM fits the quotas of its project and owner or the reservation that req names.
func (vs *Manager) withQuota(ctx context.Context, v *types.VM, req *Request, run func() error) error {
	if err := vs.cluster.AwaitUsage(ctx, v.Project, ownerOf(vs.cluster, v)); err != nil {
		return err
	}
	size := v.Size()
	if req.source != nil { // a duplicate gets the snapshots too
		size = sizeWith(v, vs.withStatus(*req.source).Snapshots)
	}
	place, err := vs.cluster.Quotas.Take(ctx, quota.Request{Project: v.Project, User: ownerOf(vs.cluster, v), Size: size, Sandbox: types.SandboxID(v.ID), Reserve: req.Reserve})
	if err != nil {
		return err
	}
	if err := run(); err != nil {
		place.Cancel() // if the VM started anyway, the node's next report counts it
		return err
	}
	place.Commit(types.SandboxID(v.ID))
	return nil
}

// ownerOf returns the user whose quota a VM counts against, or "".
func ownerOf(cl *cluster.Cluster, v *types.VM) string { return cl.Quotas.Owner(v.Owner, v.CreatedAt) }

// sizeWith is the size of a VM with its snapshots. Each snapshot can grow to the size of the disk.
func sizeWith(v *types.VM, snapshots []types.VMSnapshot) types.Resources {
	size := v.Size()
	size.DiskBytes *= int64(1 + len(snapshots))
	return size
}

// growDisk calls run, which increases a VM's disk usage, if the increase fits the quotas. grown computes the new size from the current one.
// Calls for one VM are serialized, because a snapshot and a resize multiply. Errors: ErrExhausted, with CodeQuota.
func (vs *Manager) growDisk(ctx context.Context, id types.VMID, grown func(VM) types.Resources, run func(context.Context) error) error {
	for {
		_, first, err := vs.growing.Do(ctx, id, func(ctx context.Context) (struct{}, error) {
			return struct{}{}, vs.growDiskNow(context.WithoutCancel(ctx), id, grown, run) // a caller who disconnects must not end the reservation early
		})
		if first || ctx.Err() != nil {
			return err
		}
	}
}

func (vs *Manager) growDiskNow(ctx context.Context, id types.VMID, grown func(VM) types.Resources, run func(context.Context) error) error {
	v, ok := vs.cfg.Records.VMOf(id)
	if !ok {
		return errdefs.NotFoundf("virtual machine %s does not exist", id)
	}
	if err := vs.cluster.AwaitUsage(ctx, v.Project, ownerOf(vs.cluster, &v)); err != nil {
		return err
	}
	f := vs.lastKnown(&v)
	more := grown(VM{VM: f.vm, Snapshots: f.snapshots}).DiskBytes - sizeWith(&f.vm, f.snapshots).DiskBytes
	release, err := vs.cluster.Quotas.HoldDisk(v.Project, ownerOf(vs.cluster, &v), max(0, more))
	if err != nil {
		return err
	}
	defer release() // the node's response is counted by then
	return run(ctx)
}

// lastKnown returns a VM as its node last reported it, or else as its record has it.
func (vs *Manager) lastKnown(v *types.VM) nodeVM {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if n := vs.nodes[v.Node]; n != nil && n.vms[v.ID].vm.ID == v.ID {
		return n.vms[v.ID]
	}
	return nodeVM{vm: *v, status: types.VMStatus{State: types.VMStopped}}
}

// countVM counts a VM in its quotas: like a running sandbox or, if it is off, like a paused one.
func (vs *Manager) countVM(f *nodeVM) {
	if f.moving { // during a move the VM keeps its previous usage, whatever the state of its two copies
		return
	}
	state := types.StateRunning
	if f.status.State.Off() {
		state = types.StatePaused
	}
	rec, _ := vs.cfg.Records.VMOf(f.vm.ID) // nodes do not know the owner
	vs.cluster.Quotas.Observe(&types.Sandbox{
		ID: types.SandboxID(f.vm.ID), Project: f.vm.Project, State: state, Resources: sizeWith(&f.vm, f.snapshots), StartedAt: rec.CreatedAt, Interrupted: f.status.Interrupted,
		Metadata: map[string]string{types.KeyUser: ownerOf(vs.cluster, &rec)},
	})
}

// uncount removes a deleted VM from its quotas.
func uncount(cl *cluster.Cluster, v *types.VM) {
	cl.Quotas.Observe(&types.Sandbox{ID: types.SandboxID(v.ID), Project: v.Project, State: types.StateDeleted})
}

// countNode counts all VMs of a node and uncounts those that are gone. It requires mu, so that an older count cannot overwrite a newer one.
func (vs *Manager) countNode(before, now *node) {
	for _, f := range now.vms {
		vs.countVM(&f)
	}
	if before == nil {
		return
	}
	for id, f := range before.vms {
		if _, there := now.vms[id]; !there && !f.moving {
			uncount(vs.cluster, &f.vm)
		}
	}
}
