package vms

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Relocate corrects the restored records of VMs that were moved after the backup.
func (vs *Manager) Relocate(ctx context.Context) error {
	var errs []error
	for _, m := range vs.relocated() {
		v, err := vs.cfg.Records.UpdateVM(ctx, m.record, func(v *types.VM) error {
			if v.Node == m.record.Node {
				v.Node = m.to
			}
			return nil
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("correct the record of VM %s: %w", m.record.Name, err))
			continue
		}
		vs.publish(&v)
	}
	return errors.Join(errs...)
}

// relocation is a VM whose only copy is on another node than its record says.
type relocation struct {
	record types.VM
	to     types.NodeID
}

func (vs *Manager) relocated() []relocation {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	var out []relocation
	for at, n := range vs.nodes {
		for id, f := range n.vms {
			rec, known := vs.cfg.Records.VMOf(id)
			if !known || rec.Node == at || rec.Node == "" || !n.reachable || vs.moving[id] {
				continue
			}
			// A copy that is not part of a move is the VM itself. Otherwise the recorded node decides.
			if home := vs.nodes[rec.Node]; !f.moving || home != nil && home.reachable && !home.unpolled && home.vms[id].vm.ID == "" {
				out = append(out, relocation{rec, at})
			}
		}
	}
	return out
}

// hasCopy reports whether a node had a VM at its last poll.
func (vs *Manager) hasCopy(node types.NodeID, id types.VMID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	n := vs.nodes[node]
	return n != nil && n.vms[id].vm.ID == id
}
