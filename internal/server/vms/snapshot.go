package vms

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
)

// Snapshot takes a snapshot of a VM's disk. Errors: ErrNotFound, ErrInvalid, ErrConflict, ErrExhausted.
func (vs *Manager) Snapshot(ctx context.Context, ref, name string) (VM, error) {
	return vs.withSnapshot(ctx, ref, name, func(v *types.VM) error {
		grown := func(now VM) types.Resources { return now.Size().Add(sizeWith(&now.VM, now.Snapshots)) }
		return vs.growDisk(ctx, v.ID, grown, func(ctx context.Context) error { return vs.callSnapshot(ctx, v, name, "create") })
	})
}

// Rollback restores a VM's disk to a snapshot. Errors: ErrNotFound, ErrInvalid, ErrConflict if the VM is on.
func (vs *Manager) Rollback(ctx context.Context, ref, name string) (VM, error) {
	return vs.withSnapshot(ctx, ref, name, func(v *types.VM) error {
		if err := checkUnprotected(v); err != nil {
			return err
		}
		return vs.callSnapshot(ctx, v, name, "rollback")
	})
}

// DeleteSnapshot deletes a snapshot of a VM's disk. Errors: ErrNotFound, ErrInvalid, ErrConflict.
func (vs *Manager) DeleteSnapshot(ctx context.Context, ref, name string) (VM, error) {
	return vs.withSnapshot(ctx, ref, name, func(v *types.VM) error { return vs.callSnapshot(ctx, v, name, "remove") })
}

// withSnapshot finds a VM, validates a snapshot name and calls run. It returns the VM's status afterward.
func (vs *Manager) withSnapshot(ctx context.Context, ref, name string, run func(*types.VM) error) (VM, error) {
	v, err := vs.findNotMoving(ctx, ref)
	if err == nil {
		err = types.CheckVMSnapshotName(name)
	}
	if err != nil {
		return VM{}, err
	}
	err = run(&v)
	return vs.withStatus(v), err
}

// callSnapshot sends one action of the Snapshot RPC to the VM's node.
func (vs *Manager) callSnapshot(ctx context.Context, v *types.VM, name, action string) error {
	return vs.client.call(ctx, v.Node, func(ctx context.Context, at vmv1connect.MachineServiceClient) error {
		resp, err := at.Snapshot(ctx, &vmv1.SnapshotRequest{Id: string(v.ID), Name: name, Action: action})
		if err == nil {
			vs.applyResponse(ctx, v.Node, resp.GetMachine())
		}
		return err
	})
}
