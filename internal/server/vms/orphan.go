package vms

import (
	"cmp"
	"context"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ListOrphans returns the VMs that exist on nodes but have no record, sorted by project and name. Both come from the VM's files on the node.
func (vs *Manager) ListOrphans(ctx context.Context) []VM {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	out := []VM{}
	scope := types.ScopeOf(ctx)
	for _, n := range vs.nodes {
		for id, f := range n.vms {
			if _, known := vs.cfg.Records.VMOf(id); !known && !vs.creating[id] && n.reachable && scope.Sees(f.vm.Project) {
				out = append(out, VM{VM: f.vm, Status: f.status, Accel: n.accel})
			}
		}
	}
	slices.SortFunc(out, func(a, b VM) int {
		return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return out
}

func (vs *Manager) findOrphan(ctx context.Context, id string) (VM, error) {
	if err := vs.requireServer(); err != nil {
		return VM{}, err
	}
	all := vs.ListOrphans(ctx)
	i := slices.IndexFunc(all, func(v VM) bool { return string(v.ID) == id })
	if i < 0 {
		return VM{}, errdefs.NotFoundf("no node has an orphaned VM %.40q; `cloister vm recoverable` lists the IDs", id)
	}
	return all[i], nil
}

// Recover recreates the record of an orphan. A non-empty name renames the VM. Errors: ErrNotFound, ErrConflict if the name is taken.
func (vs *Manager) Recover(ctx context.Context, id, name string) (VM, error) {
	o, err := vs.findOrphan(ctx, id)
	if err != nil {
		return VM{}, err
	}
	o.Name = cmp.Or(name, o.Name)
	if err := types.CheckVMName(o.Name); err != nil {
		return VM{}, err
	}
	if err := vs.cfg.Records.CreateVM(ctx, o.VM); err != nil {
		return VM{}, err
	}
	vs.emit(ctx, "vm_recovered", &o.VM, "recovered")
	return vs.withStatus(o.VM), nil
}

// DeleteOrphan deletes an orphan and its disk. Errors: ErrNotFound, ErrUnavailable.
func (vs *Manager) DeleteOrphan(ctx context.Context, id string) error {
	o, err := vs.findOrphan(ctx, id)
	if err != nil {
		return err
	}
	if err := vs.removeAt(ctx, o.Node, o.ID); err != nil {
		return err
	}
	uncount(vs.cluster, &o.VM)
	vs.cluster.Emit(ctx, cluster.Event{Type: "vm_removed", NodeID: o.Node, Project: o.Project, Message: "orphaned VM " + o.Name + " removed", Fields: map[string]string{"vm_id": string(o.ID), "name": o.Name}})
	return nil
}
