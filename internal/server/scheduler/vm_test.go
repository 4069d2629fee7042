package scheduler

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// vmCluster returns two equal hosts with 2 CPUs and 24 GiB, of which only the first has warm sandboxes, and a request for a VM.
func vmCluster(memory int64) (Snapshot, Request) {
	physical := types.Resources{MilliCPU: 2000, MemoryBytes: 24 << 30}
	capacity := types.Resources{MilliCPU: 400_000, MemoryBytes: 90 << 30}
	host := VMHost{Physical: physical, MemoryLimit: 22 << 30}
	s := Snapshot{Nodes: []Node{{ID: "a", State: types.NodeReady, Capacity: capacity, Warm: 4}, {ID: "b", State: types.NodeReady, Capacity: capacity}}}
	return s, Request{
		Resources: types.Resources{MilliCPU: 2000, MemoryBytes: memory},
		VMs:       &VMHosts{Largest: physical, ByNode: map[types.NodeID]VMHost{"a": host, "b": host}},
	}
}

func TestVMsSpreadDespiteWarmSandboxes(t *testing.T) {
	s, r := vmCluster(8 << 30)
	for range 16 {
		id := Place(s, r).Candidates[0]
		h := r.VMs.ByNode[id]
		h.Assigned, h.Count = h.Assigned.Add(r.Resources), h.Count+1
		r.VMs.ByNode[id] = h
	}
	if got := r.VMs.ByNode["a"].Count; got != 8 {
		t.Errorf("node a got %d of 16 VMs; want 8", got)
	}
	s.Nodes[0].UsedMemory = 0.5
	if got := Place(s, r).Candidates[0]; got != "b" {
		t.Errorf("got node %s; want the one with more free memory", got)
	}
}

func TestVMMemoryLimits(t *testing.T) {
	s, r := vmCluster(8 << 30)
	if got := Explain(s, r).Verdicts[0].Fits(); got != 2 {
		t.Errorf("%d VMs of 8 GiB fit in 22 GiB", got)
	}
	s, r = vmCluster(48 << 30)
	r.VMs.ByNode["a"] = VMHost{Physical: r.VMs.Largest} // a node of version 0.2
	if d := Place(s, r); !d.TooLarge || !strings.Contains(d.Explain(2), "24576") {
		t.Errorf("a VM larger than every host: %s", d.Explain(2))
	}
}

func TestStoppedVMsArePlacedWhereAllCanStart(t *testing.T) {
	s, r := vmCluster(2 << 30)
	r.VMs.Stopped = true
	r.VMs.ByNode["b"] = VMHost{Physical: r.VMs.Largest, MemoryLimit: 6 << 30}
	for range 14 {
		id := Place(s, r).Candidates[0]
		h := r.VMs.ByNode[id]
		h.Assigned = h.Assigned.Add(r.Resources)
		r.VMs.ByNode[id] = h
	}
	if got := r.VMs.ByNode["b"].Assigned.MemoryBytes >> 30; got != 6 {
		t.Errorf("the node that can run 6 GiB of VMs got %d GiB", got)
	}
}
