package vms

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// LabelNetworks marks nodes that can attach VMs to networks. An older node would run such a VM without its network.
const LabelNetworks = types.LabelPrefix + "vm-networks"

// networks is the part of the network manager that VMs use.
type networks interface {
	AllocateVMAddress(ctx context.Context, network string, used map[string]bool) (netip.Addr, error)
	PutVM(m types.NetworkMember)
	DeleteVM(id types.SandboxID)
}

// joinNetwork allocates an address for a new VM in the requested network. A duplicate defaults to the network of its source.
func (vs *Manager) joinNetwork(ctx context.Context, v *types.VM, req *Request) error {
	name := cmp.Or(req.Metadata[types.KeyNetwork], v.Member.Network)
	if name == "" {
		return nil
	}
	a, err := vs.cfg.Networks.AllocateVMAddress(types.InProject(ctx, v.Project), name, vs.addresses())
	if err == nil {
		v.Member = types.VMMember{Network: name, Address: a.String()}
	}
	return err
}

// addresses returns the network addresses of all VMs, including orphans.
func (vs *Manager) addresses() map[string]bool {
	used := make(map[string]bool)
	for _, v := range vs.cfg.Records.VMs() {
		used[v.Member.Address] = true
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, n := range vs.nodes {
		for _, f := range n.vms {
			used[f.vm.Member.Address] = true
		}
	}
	return used
}

// needNetworks restricts a VM that is in a network to nodes with LabelNetworks.
func needNetworks(ask *scheduler.Request, v *types.VM) error {
	if v.Member.Network == "" {
		return nil
	}
	able, err := scheduler.ParseSelector(LabelNetworks + "=true")
	ask.Selector = slices.Concat(ask.Selector, able)
	return err
}

// announce reports a VM's node, and whether the VM is off, to its network.
func (vs *Manager) announce(v *types.VM, off bool) {
	if m, in := v.Membership(); in && !v.Removing {
		m.Paused = off
		vs.cfg.Networks.PutVM(m)
	}
}
