package vms

import (
	"log/slog"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/cluster"
	vmv1 "github.com/cloister-dev/cloister/internal/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/quota"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// noRecords has no machines; nothing else is asked of it.
type noRecords struct{ Records }

func (noRecords) VMOf(sandbox.VMID) (sandbox.VM, bool) { return sandbox.VM{}, false }

// TestNewsAtOnce has a node tell of all its machines while requests hear of single ones.
func TestNewsAtOnce(t *testing.T) {
	vs := &VMs{
		cluster: &cluster.Cluster{Log: slog.New(slog.DiscardHandler), Quotas: quota.NewBook()},
		cfg:     Config{Records: noRecords{}}, nodes: map[sandbox.NodeID]*node{},
	}
	all := &vmv1.FollowResponse{}
	for range 50 {
		all.Machines = append(all.Machines, &vmv1.Machine{Id: string(sandbox.NewVMID())})
	}
	var both sync.WaitGroup
	both.Go(func() {
		for range 300 {
			vs.take(t.Context(), "aaaaaa", all)
		}
	})
	both.Go(func() {
		for range 3000 {
			vs.heard(t.Context(), "aaaaaa", &vmv1.Machine{Id: string(sandbox.NewVMID())})
		}
	})
	both.Wait()
	vs.take(t.Context(), "aaaaaa", all)
	if n := len(vs.nodes["aaaaaa"].machines); n != len(all.GetMachines()) {
		t.Errorf("%d machines are known; want the %d that the node has", n, len(all.GetMachines()))
	}
}

// TestQuotaCountsVMOfNewNode creates a VM in the second between a node's registration and the server's first poll of it.
func TestQuotaCountsVMOfNewNode(t *testing.T) {
	vs := &VMs{cluster: &cluster.Cluster{Quotas: quota.NewBook()}, cfg: Config{Records: noRecords{}}, nodes: map[sandbox.NodeID]*node{}}
	vs.cluster.Quotas.Set("", sandbox.Quota{DiskBytes: 1 << 30})
	vs.heard(t.Context(), "aaaaaa", &vmv1.Machine{Id: string(sandbox.NewVMID()), DiskBytes: 64 << 20})
	if _, used := vs.cluster.Quotas.Of(""); used.DiskBytes != 64<<20 {
		t.Errorf("the project uses %+v, want the VM's disk", used)
	}
}
