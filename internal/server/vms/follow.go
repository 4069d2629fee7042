package vms

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// scanInterval is how often Run checks for new nodes and unfinished moves.
	scanInterval = time.Second
	// pollWait is how long a node holds a Follow call open when nothing changes.
	pollWait = 20 * time.Second
)

// node is a node's last report of its VMs. The manager's mu guards it.
type node struct {
	// reachable is false if the last poll failed.
	reachable bool
	// unpolled means that vms has only the responses to commands, because the first poll has not finished.
	unpolled bool
	accel    string
	// memoryLimit limits the memory of its running VMs, in bytes. 0 means no separate limit.
	memoryLimit int64
	vms         map[types.VMID]nodeVM
}

// nodeVM is a VM as its node reports it.
type nodeVM struct {
	vm        types.VM
	status    types.VMStatus
	snapshots []types.VMSnapshot
	addresses []string
	readiness types.VMReadiness
	// moving means that the VM is part of a move whose outcome the node does not know yet.
	moving bool
	// cpuRecorded means that the node recorded the CPU features of the running guest.
	cpuRecorded bool
	// agentToken is the token that the guest agent requires.
	agentToken string
}

func nodeVMFromWire(id types.NodeID, w *vmv1.Machine) nodeVM {
	f := nodeVM{vm: wire.VMFromWire(id, w), status: wire.VMStatusFromWire(w.GetStatus()), moving: w.GetMoving(), agentToken: w.GetAgentToken(), addresses: w.GetAddresses()}
	f.cpuRecorded, f.readiness = w.GetCpuRecorded(), types.VMReadiness(w.GetReadiness())
	for _, s := range w.GetSnapshots() {
		f.snapshots = append(f.snapshots, types.VMSnapshot{Name: s.GetName(), CreatedAt: wire.TimeFromWire(s.GetCreatedAt())})
	}
	return f
}

// Run polls all nodes for the status of their VMs until ctx is canceled. It waits for its goroutines before it returns.
func (vs *Manager) Run(ctx context.Context) {
	if vs.cfg.Records == nil {
		return
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, v := range vs.cfg.Records.VMs() { // until the nodes report
		vs.cluster.VMs.Put(v.AsSandbox(types.VMStatus{State: types.VMUnknown}, ""))
		vs.announce(&v, false)
		if v.Node != "" {
			vs.countVM(new(vs.lastKnown(&v))) // its disk counts even while its node is down
		}
	}
	var followed sync.Map
	for {
		for _, n := range vs.cluster.Nodes.List(time.Now()) {
			if !slices.Contains(n.Engines, EngineName) {
				vs.cluster.Nodes.SetVMsPending(n.ID, false) // it cannot run them
				continue
			}
			if _, running := followed.LoadOrStore(n.ID, true); !running {
				all.Go(func() { vs.follow(ctx, n.ID); followed.Delete(n.ID) })
			}
		}
		vs.settleAll(ctx)
		if !retry.Wait(ctx, scanInterval) {
			return
		}
	}
}

// follow long-polls a node for the status of its VMs until ctx is canceled or the node is removed.
func (vs *Manager) follow(ctx context.Context, id types.NodeID) {
	revision, failures := int64(0), 0
	for ctx.Err() == nil {
		if !vs.cluster.Nodes.Has(id) {
			vs.dropNode(id)
			return
		}
		pollCtx, cancel := context.WithCancel(ctx)
		resp, err := vs.pollOnce(pollCtx, id, vs.beginPoll(id, revision, cancel))
		interrupted := pollCtx.Err() != nil
		cancel()
		revision = resp.GetRevision()
		switch {
		case err == nil:
			failures = 0
			vs.applyPoll(ctx, id, resp)
			vs.cluster.Nodes.SetVMsPending(id, false)
		case !interrupted:
			vs.markUnreachable(id)
			retry.Wait(ctx, min(retry.After(failures), 2*time.Second))
			failures++
		}
	}
}

// dropNode deletes the state of a removed node. Its VMs count in quotas as stopped until their records are deleted.
func (vs *Manager) dropNode(id types.NodeID) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if n := vs.nodes[id]; n != nil {
		for _, f := range n.vms {
			if v, known := vs.cfg.Records.VMOf(f.vm.ID); !known {
				uncount(vs.cluster, &f.vm)
			} else if v.Node == id {
				vs.countVM(&nodeVM{vm: v, status: types.VMStatus{State: types.VMStopped}})
			}
		}
	}
	delete(vs.nodes, id)
	delete(vs.polls, id)
}

func (vs *Manager) pollOnce(ctx context.Context, id types.NodeID, revision int64) (*vmv1.FollowResponse, error) {
	at, ok := vs.cfg.Service(id)
	if !ok {
		return nil, errdefs.Unavailablef("node %s is not connected", id)
	}
	ctx, cancel := context.WithTimeout(ctx, pollWait+vs.cluster.Limits.CallDeadline)
	defer cancel()
	return at.Follow(ctx, &vmv1.FollowRequest{Revision: revision, Wait: durationpb.New(pollWait)})
}

func (vs *Manager) markUnreachable(id types.NodeID) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if n := vs.nodes[id]; n != nil {
		n.reachable = false
	}
}

// applyPoll replaces the state of a node's VMs, except those that commands have changed since the poll started.
func (vs *Manager) applyPoll(ctx context.Context, id types.NodeID, resp *vmv1.FollowResponse) {
	now := &node{reachable: true, accel: resp.GetAccel(), memoryLimit: resp.GetMemoryLimitBytes(), vms: make(map[types.VMID]nodeVM, len(resp.GetMachines()))}
	for _, w := range resp.GetMachines() {
		f := nodeVMFromWire(id, w)
		now.vms[f.vm.ID] = f
	}
	vs.mu.Lock()
	vs.polls[id].overlay(now.vms)
	machines := maps.Clone(now.vms) // applyResponse changes the original while reconcile runs
	before := vs.nodes[id]
	vs.nodes[id] = now
	vs.countNode(before, now)
	vs.mu.Unlock()
	for _, f := range machines {
		vs.reconcile(ctx, before, &f)
	}
}

// applyResponse records a node's response to a command about one VM.
func (vs *Manager) applyResponse(ctx context.Context, id types.NodeID, w *vmv1.Machine) {
	f := nodeVMFromWire(id, w)
	vs.mu.Lock()
	vs.polls[id].supersede(f.vm.ID, &f)
	vs.countVM(&f)
	n := vs.nodes[id]
	if n == nil {
		n = &node{reachable: true, unpolled: true, vms: map[types.VMID]nodeVM{}}
		vs.nodes[id] = n
	}
	before := &node{vms: map[types.VMID]nodeVM{f.vm.ID: n.vms[f.vm.ID]}}
	n.vms[f.vm.ID] = f
	vs.mu.Unlock()
	vs.reconcile(ctx, before, &f)
}

// dropCopy records that a node has deleted its copy of a VM.
func (vs *Manager) dropCopy(node types.NodeID, id types.VMID) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.polls[node].supersede(id, nil)
	if n := vs.nodes[node]; n != nil {
		delete(n.vms, id)
	}
}

// reconcile publishes a VM's reported state, emits an event if the state changed, and repairs a record that a server crash left incomplete.
func (vs *Manager) reconcile(ctx context.Context, before *node, f *nodeVM) {
	rec, known := vs.cfg.Records.VMOf(f.vm.ID)
	latest := vs.lastKnown(&f.vm).vm // a resize can overtake a poll; it changes the record last
	switch {
	case vs.isCreating(f.vm.ID):
		return
	case !known:
		if before == nil || before.vms[f.vm.ID].vm.ID == "" {
			vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "node has a VM without a record; see `cloister vm recoverable`",
				cluster.NodeAttr(f.vm.Node), slog.String("vm_id", string(f.vm.ID)), slog.String("name", f.vm.Name))
		}
		return
	case rec.Node != "" && rec.Node != f.vm.Node:
		return // a copy from a move: see settleAll
	case !rec.Removing && (rec.Node == "" || rec.Node == f.vm.Node && rec.Size() != latest.Size()): // the server stopped before it recorded a create or a resize
		mended, err := vs.cfg.Records.UpdateVM(ctx, rec, func(v *types.VM) error {
			v.Node, v.CPUs, v.MemoryBytes, v.DiskBytes = cmp.Or(v.Node, f.vm.Node), latest.CPUs, latest.MemoryBytes, latest.DiskBytes
			return nil
		})
		if err != nil {
			vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "VM record not repaired", slog.String("vm_id", string(f.vm.ID)), cluster.ErrAttr(err))
			return
		}
		rec = mended
	}
	vs.publish(&rec)
	if before == nil {
		return // the first report after a server start is not a change
	}
	if was := before.vms[f.vm.ID].status.State; was != "" && was != f.status.State {
		vs.emitState(ctx, &rec, f.status)
	}
}

// publish makes a VM's last reported state available to routing and to its network.
func (vs *Manager) publish(v *types.VM) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if n := vs.nodes[v.Node]; n != nil && n.vms[v.ID].vm.ID == v.ID {
		f := n.vms[v.ID]
		box := v.AsSandbox(f.status, f.agentToken)
		if f.moving { // requests wait until the move finishes
			box.State = types.StateMigrating
		}
		vs.cluster.VMs.Put(box)
		vs.announce(v, f.status.State.Off())
	}
}

// emitState emits the event for a VM's new state.
func (vs *Manager) emitState(ctx context.Context, v *types.VM, s types.VMStatus) {
	what := string(s.State)
	if s.Reason != "" {
		what = fmt.Sprintf("%s: %s", s.State, s.Reason)
	}
	switch s.State {
	case types.VMRunning:
		vs.emit(ctx, "vm_running", v, what)
	case types.VMPaused, types.VMSuspended:
		vs.emit(ctx, "vm_paused", v, what)
	case types.VMStopped:
		vs.emit(ctx, "vm_stopped", v, what)
	case types.VMCrashed:
		vs.emit(ctx, "vm_crashed", v, what)
	case types.VMCreating, types.VMStopping, types.VMUnknown: // no event for transient states
	}
}

// withStatus returns a VM record with the status that its node last reported.
func (vs *Manager) withStatus(v types.VM) VM {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	out := VM{VM: v}
	n := vs.nodes[v.Node]
	name := vs.cluster.Nodes.NameOf(v.Node)
	unknown := func(why string, args ...any) VM {
		out.Status = types.VMStatus{State: types.VMUnknown, Reason: fmt.Sprintf(why, args...)}
		return out
	}
	switch {
	case vs.creating[v.ID]:
		out.Status = types.VMStatus{State: types.VMCreating, Reason: "a node is fetching the image and creating the disk", Since: v.CreatedAt}
		return out
	case v.Removing:
		return unknown("removal was interrupted; remove the VM again")
	case v.Node == "":
		return unknown("the server stopped while creating the VM; remove it, unless its node still reports it")
	case !vs.cluster.Nodes.Has(v.Node):
		return unknown("node %s, which had the VM's disk, has left the cluster", v.Node)
	case n == nil || !n.reachable || n.unpolled && n.vms[v.ID].vm.ID == "" || vs.cluster.Nodes.IsDown(v.Node):
		return unknown("node %s is unreachable", name)
	}
	f, ok := n.vms[v.ID]
	if !ok {
		return unknown("node %s does not have the VM: its disk is missing from the node's data directory", name)
	}
	out.Status, out.Accel, out.Snapshots, out.Addresses, out.Readiness = f.status, n.accel, f.snapshots, f.addresses, f.readiness
	return out
}
