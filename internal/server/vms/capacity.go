package vms

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// Hosts returns each node's physical capacity and its VMs, including those that are being created.
func (vs *Manager) Hosts() *scheduler.VMHosts {
	out := &scheduler.VMHosts{ByNode: make(map[types.NodeID]scheduler.VMHost)}
	all := vs.cluster.Nodes.List(time.Now())
	add := func(v *types.VM, on bool) {
		h := out.ByNode[v.Node]
		if h.Assigned, h.Count = h.Assigned.Add(v.Size()), h.Count+1; on {
			h.Memory += v.MemoryBytes
		}
		out.ByNode[v.Node] = h
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for i := range all {
		physical, reported := all[i].Machine, cmp.Or(vs.nodes[all[i].ID], &node{})
		out.Largest.MilliCPU, out.Largest.MemoryBytes = max(out.Largest.MilliCPU, physical.MilliCPU), max(out.Largest.MemoryBytes, physical.MemoryBytes)
		out.ByNode[all[i].ID] = scheduler.VMHost{Physical: physical, MemoryLimit: reported.memoryLimit}
		for id, f := range reported.vms {
			if _, counted := vs.placed[id]; !counted {
				add(&f.vm, !f.status.State.Off())
			}
		}
	}
	for _, p := range vs.placed {
		add(&p.vm, p.starts)
	}
	return out
}

// placement is a VM that is being created on a node.
type placement struct {
	vm     types.VM
	starts bool
}

// schedule ranks the nodes for a new VM, and counts the VM on the best one until its create has finished. Otherwise a class that joins
// simultaneously would get the same node.
func (vs *Manager) schedule(v types.VM, ask *scheduler.Request, starts bool) scheduler.Decision {
	vs.scheduling.Lock()
	defer vs.scheduling.Unlock()
	ask.VMs = vs.Hosts()
	ask.VMs.Stopped = !starts
	d := vs.cluster.Nodes.Place(*ask, time.Now())
	if len(d.Candidates) > 0 {
		v.Node = d.Candidates[0]
		vs.mu.Lock()
		defer vs.mu.Unlock()
		vs.placed[v.ID] = placement{v, starts}
	}
	return d
}

// Fits returns how many such VMs the nodes could start now. Errors: those of Measure, and ErrUnsupported for its hardware.
func (vs *Manager) Fits(ctx context.Context, req *Request) (int64, error) {
	v, err := vs.newRecord(ctx, req)
	if err != nil {
		return 0, err
	}
	ask := scheduler.Request{Project: v.Project, Resources: v.Size(), Engine: EngineName, VMs: vs.Hosts()}
	if err := errors.Join(needNetworks(&ask, &v), needHardware(vs.cluster, &ask, &v.Hardware)); err != nil {
		return 0, err
	}
	return vs.cluster.Nodes.Explain(ask, time.Now()).Fits, nil
}
