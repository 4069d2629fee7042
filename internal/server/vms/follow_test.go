package vms

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
)

// TestConcurrentPollsAndResponses applies polls of all VMs concurrently with responses about single ones.
func TestConcurrentPollsAndResponses(t *testing.T) {
	vs := &Manager{
		cluster: &cluster.Cluster{Log: slog.New(slog.DiscardHandler), Quotas: quota.NewTracker()},
		cfg:     Config{Records: storetest.Open(t)}, nodes: map[types.NodeID]*node{},
	}
	all := &vmv1.FollowResponse{}
	for range 50 {
		all.Machines = append(all.Machines, &vmv1.Machine{Id: string(types.NewVMID())})
	}
	var both sync.WaitGroup
	both.Go(func() {
		for range 300 {
			vs.applyPoll(t.Context(), "aaaaaa", all)
		}
	})
	both.Go(func() {
		for range 3000 {
			vs.applyResponse(t.Context(), "aaaaaa", &vmv1.Machine{Id: string(types.NewVMID())})
		}
	})
	both.Wait()
	vs.applyPoll(t.Context(), "aaaaaa", all)
	if n := len(vs.nodes["aaaaaa"].vms); n != len(all.GetMachines()) {
		t.Errorf("server tracks %d VMs; want the node's %d", n, len(all.GetMachines()))
	}
}

// TestQuotaCountsVMOfNewNode creates a VM in the second between a node's registration and the server's first poll of it.
func TestQuotaCountsVMOfNewNode(t *testing.T) {
	vs := &Manager{cluster: &cluster.Cluster{Log: slog.New(slog.DiscardHandler), Quotas: quota.NewTracker()}, cfg: Config{Records: storetest.Open(t)}, nodes: map[types.NodeID]*node{}}
	vs.cluster.Quotas.Set("", types.Quota{DiskBytes: 1 << 30})
	vs.applyResponse(t.Context(), "aaaaaa", &vmv1.Machine{Id: string(types.NewVMID()), DiskBytes: 64 << 20})
	if _, used := vs.cluster.Quotas.Of(""); used.DiskBytes != 64<<20 {
		t.Errorf("the project uses %+v, want the VM's disk", used)
	}
}

// TestVMOfNewNodeIsKnown checks the status and the capacity in that second.
func TestVMOfNewNodeIsKnown(t *testing.T) {
	c, err := cluster.New(t.Context(), cluster.Config{Log: slog.New(slog.DiscardHandler), Nodes: []types.Node{{ID: "aaaaaa"}}})
	if err != nil {
		t.Fatal(err)
	}
	vs := New(c, nil, Config{Records: storetest.Open(t)})
	vs.applyResponse(t.Context(), "aaaaaa", &vmv1.Machine{Id: "vm1", MemoryBytes: 64 << 20, Status: &vmv1.Status{State: string(types.VMRunning)}})
	if got := vs.Hosts().ByNode["aaaaaa"]; got.Count != 1 || got.Memory != 64<<20 {
		t.Errorf("the scheduler sees %+v, want the VM", got)
	}
	if got := vs.lastKnown(&types.VM{ID: "vm1", Node: "aaaaaa"}).status; got.State != types.VMRunning {
		t.Errorf("the VM is %+v, want it running", got)
	}
}

// scriptedNode responds to each poll with the next value from a channel.
type scriptedNode struct {
	vmv1connect.UnimplementedMachineServiceHandler
	responses chan *vmv1.FollowResponse
	revision  int64 // of the latest poll
}

func (n *scriptedNode) Follow(ctx context.Context, req *vmv1.FollowRequest) (*vmv1.FollowResponse, error) {
	n.revision = req.GetRevision()
	select {
	case resp := <-n.responses:
		return resp, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestPollAndCommandResponsesOutOfOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := &scriptedNode{responses: make(chan *vmv1.FollowResponse)}
		c, err := cluster.New(t.Context(), cluster.Config{Log: slog.New(slog.DiscardHandler), Nodes: []types.Node{{ID: "aaaaaa"}}})
		if err != nil {
			t.Fatal(err)
		}
		vs := New(c, nil, Config{
			Records: storetest.Open(t), Service: func(types.NodeID) (vmv1connect.MachineServiceClient, bool) { return at, true },
		})
		vm := func(s types.VMState) *vmv1.Machine {
			return &vmv1.Machine{Id: "vm1", Status: &vmv1.Status{State: string(s)}}
		}
		respond := func(s types.VMState) {
			at.responses <- &vmv1.FollowResponse{Revision: 7, Machines: []*vmv1.Machine{vm(s)}}
		}
		check := func(when string, running, revision int64) {
			t.Helper()
			synctest.Wait()
			if _, used := vs.cluster.Quotas.Of(""); used.Sandboxes != running || at.revision != revision || !vs.nodes["aaaaaa"].reachable {
				t.Errorf("%s: %d running, polling from revision %d; want %d and %d", when, used.Sandboxes, at.revision, running, revision)
			}
		}
		go vs.follow(t.Context(), "aaaaaa")
		synctest.Wait()
		vs.applyResponse(t.Context(), "aaaaaa", vm(types.VMRunning))
		respond(types.VMStopped)
		check("after an old poll response", 1, 0)
		respond(types.VMStopped)
		check("after a new poll response", 0, 7)
		vs.applyResponse(t.Context(), "aaaaaa", vm(types.VMStopping))
		check("after an old command response", 1, 0)
	})
}

// onEvent is a history that calls do for each event.
type onEvent struct {
	cluster.History
	do func(cluster.Event)
}

func (h *onEvent) Append(_ context.Context, events []cluster.Event) error {
	h.do(events[0])
	return nil
}

// TestResizeDuringPoll resizes a VM while the server is processing another VM of an earlier poll.
func TestResizeDuringPoll(t *testing.T) {
	history, records := &onEvent{}, storetest.Open(t)
	c, err := cluster.New(t.Context(), cluster.Config{Log: slog.New(slog.DiscardHandler), History: history})
	if err != nil {
		t.Fatal(err)
	}
	vs := New(c, nil, Config{Records: records})
	vm := func(id types.VMID, s types.VMState, cpus int32) *vmv1.Machine {
		return &vmv1.Machine{Id: string(id), Cpus: cpus, Status: &vmv1.Status{State: string(s)}}
	}
	other := map[string]types.VMID{"vm1": "vm2", "vm2": "vm1"}
	for _, id := range other {
		if err := records.CreateVM(t.Context(), types.VM{ID: id, Name: string(id), Node: "aaaaaa", CPUs: 1}); err != nil {
			t.Fatal(err)
		}
	}
	var resized types.VMID
	history.do = func(e cluster.Event) {
		if resized == "" {
			resized = other[e.Fields["vm_id"]]
			vs.applyResponse(t.Context(), "aaaaaa", vm(resized, types.VMStopped, 4))
		}
	}
	for _, s := range []types.VMState{types.VMRunning, types.VMStopped} {
		vs.applyPoll(t.Context(), "aaaaaa", &vmv1.FollowResponse{Machines: []*vmv1.Machine{vm("vm1", s, 1), vm("vm2", s, 1)}})
	}
	if got, _ := records.VMOf(resized); got.CPUs != 4 {
		t.Errorf("the record has %d CPUs, want 4", got.CPUs)
	}
}
