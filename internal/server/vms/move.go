package vms

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/vmstream"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Duplicate creates a copy of a VM that is off. The copy has the same disk, snapshots and size, and its own name, ID and addresses. The
// image and size in req are ignored.
// Errors: ErrNotFound, ErrConflict if the source is on or the name is taken, and those of Create.
func (vs *Manager) Duplicate(ctx context.Context, ref string, req *Request) (VM, error) {
	of, err := vs.findUsable(ctx, ref)
	if err == nil {
		err = types.CheckVMName(req.Name)
	}
	if err != nil {
		return VM{}, err
	}
	if err := vs.requireOff(&of); err != nil {
		return VM{}, err
	}
	next := of
	next.Protected = false
	next.ID, next.Name, next.Node, next.Credentials, next.CreatedAt, next.CreatedBy = types.NewVMID(), req.Name, "", nil, time.Now().UTC(), req.By
	req.source = &of
	if err := vs.provision(ctx, &next, req); err != nil {
		return VM{}, err
	}
	return vs.withStatus(next), nil
}

// copy exports a VM from its node and imports it on the node that c names.
func (vs *Manager) copy(ctx context.Context, of *types.VM, c *types.VMCopy) error {
	says, err := json.Marshal(c)
	if err != nil {
		return err
	}
	path := "/vms/" + string(of.ID) + "/export"
	if c.Moving {
		path += "?leave&running"
	}
	from, err := vs.client.request(ctx, of.Node, http.MethodPost, path, nil)
	if err != nil {
		return fmt.Errorf("export VM %s: %w", of.Name, err)
	}
	done, err := vs.client.requestWith(ctx, c.VM.Node, "POST /vms/"+string(c.VM.ID)+"/import", http.Header{wire.CopyHeader: {string(says)}}, from)
	if err != nil {
		return errors.Join(err, from.Close())
	}
	return errors.Join(done.Close(), from.Close())
}

// transfer copies a VM to the node of next. Afterward neither node runs the VM until the move is settled.
func (vs *Manager) transfer(ctx context.Context, v, next *types.VM, charged bool) error {
	c := &types.VMCopy{VM: *next, Moving: true, Charged: charged}
	if !vs.movesLive(v, next.Node) {
		return vs.copy(ctx, v, c)
	}
	says, err := json.Marshal(c)
	if err != nil {
		return err
	}
	from, err := vs.client.connect(ctx, v, "depart", http.Header{})
	if err != nil {
		return err
	}
	to, err := vs.client.connect(ctx, next, "arrive", http.Header{wire.CopyHeader: {string(says)}})
	if err != nil {
		return errors.Join(err, from.Close())
	}
	return vmstream.Join(ctx, from, to)
}

// movesLive reports whether a VM is on and both nodes are reachable.
func (vs *Manager) movesLive(v *types.VM, to types.NodeID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	from, next := vs.nodes[v.Node], vs.nodes[to]
	return from != nil && next != nil && from.reachable && next.reachable && !from.vms[v.ID].status.State.Off()
}

// Move migrates a VM to another node with its disk, its snapshots and, if it is running, its memory.
//
// The update of the record commits the move. Until then the VM belongs to the old node. After the copy, neither node runs the VM until the
// server reports the outcome. settleAll finishes moves that a crash interrupted.
//
// Errors: ErrNotFound, ErrConflict if a running VM cannot resume on the target, ErrExhausted or ErrUnavailable if the target does not
// accept it.
func (vs *Manager) Move(ctx context.Context, ref, node string) (VM, error) {
	return vs.move(ctx, ref, node, true, nil)
}

// move is Move. Unless charged, it may use the target's reserved-disk. room is reserved on the target, or is nil.
func (vs *Manager) move(ctx context.Context, ref, node string, charged bool, room *cluster.Reservation) (VM, error) {
	v, err := vs.findUsable(ctx, ref)
	if err != nil {
		return VM{}, err
	}
	ask, err := vs.moveRequest(&v, node)
	if err != nil {
		return VM{}, err
	}
	if node == "" || ask.Only == v.Node {
		return VM{}, errdefs.Conflictf("VM %s is on node %s; specify a different node", v.Name, vs.cluster.Nodes.NameOf(v.Node))
	}
	if d := vs.cluster.Nodes.Place(ask, time.Now()); len(d.Candidates) == 0 && !room.Covers(ask.Resources) {
		return VM{}, fmt.Errorf("move VM %s: %w", v.Name, cluster.PlacementError(d))
	}
	if err := vs.checkMovable(&v, ask.Only); err != nil {
		return VM{}, err
	}
	done, ok := vs.beginMove(v.ID)
	if !ok {
		return VM{}, errdefs.Conflictf("VM %s is already being moved", v.Name)
	}
	defer done()
	next := v
	next.Node, next.Credentials = ask.Only, nil
	err = vs.client.sendImages(ctx, next.Node, &v, charged)
	if err == nil {
		err = vs.transfer(ctx, &v, &next, charged)
	}
	if err == nil {
		next, err = vs.cfg.Records.UpdateVM(ctx, v, func(now *types.VM) error {
			if now.Removing || now.Node != v.Node {
				return errdefs.Conflictf("VM %s was removed or moved by another request", v.Name)
			}
			now.Node = next.Node
			return nil
		})
	}
	if err != nil {
		return VM{}, fmt.Errorf("move VM %s: %w", v.Name, err)
	}
	ctx = context.WithoutCancel(ctx)                                                                        // the VM is frozen until the new node learns of the commit
	if err := errors.Join(vs.settle(ctx, next.Node, next.ID), vs.removeAt(ctx, v.Node, v.ID)); err != nil { // settleAll retries
		vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "VM moved but its nodes were not notified; will retry", slog.String("vm_id", string(v.ID)), cluster.ErrAttr(err))
	}
	vs.emit(ctx, "vm_moved", &next, "moved from node "+vs.cluster.Nodes.NameOf(v.Node)+" to "+vs.cluster.Nodes.NameOf(next.Node))
	return vs.withStatus(next), nil
}

// checkMovable rejects the move of a running VM that could not resume on the target. The target's QEMU makes the final check before the
// commit.
func (vs *Manager) checkMovable(v *types.VM, to types.NodeID) error {
	if vs.withStatus(*v).Status.State.Off() {
		return nil
	}
	missing := vs.cluster.Nodes.Compatibility(to).MissingCPUFeature(vs.cluster.Nodes.Compatibility(v.Node))
	vs.mu.Lock()
	why := moveObstacle(v.ID, vs.nodes[v.Node], vs.nodes[to], missing)
	vs.mu.Unlock()
	if why != "" {
		return errdefs.Conflictf("VM %s is running and cannot resume on node %s: %s; to move only its disk, run `cloister vm stop %s` first", v.Name, vs.cluster.Nodes.NameOf(to), why, v.Name)
	}
	return nil
}

// moveObstacle returns why a running VM cannot continue on another node, or "". missing is a CPU feature that only the VM's current host has.
// It matters only where the target cannot check the guest's own features, which may be fewer than its host's.
func moveObstacle(id types.VMID, from, to *node, missing string) string {
	switch {
	case from == nil || to == nil || !from.reachable || !to.reachable:
		return "one of the two nodes is unreachable"
	case from.accel != to.accel:
		return fmt.Sprintf("the source uses the accelerator %s and the target uses %s", from.accel, to.accel)
	case from.accel == "kvm" && missing != "" && !from.vms[id].cpuRecorded:
		return "its CPU lacks the feature " + missing
	}
	return ""
}

func (vs *Manager) beginMove(id types.VMID) (done func(), ok bool) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if vs.moving[id] || vs.settling == id {
		return nil, false
	}
	vs.moving[id] = true
	return func() {
		vs.mu.Lock()
		defer vs.mu.Unlock()
		delete(vs.moving, id)
	}, true
}

func (vs *Manager) isMoving(id types.VMID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return vs.moving[id]
}

func (vs *Manager) settle(ctx context.Context, node types.NodeID, id types.VMID) error {
	return vs.client.call(ctx, node, func(ctx context.Context, at vmv1connect.MachineServiceClient) error {
		resp, err := at.Settle(ctx, &vmv1.SettleRequest{Id: string(id)})
		if err == nil {
			vs.applyResponse(ctx, node, resp.GetMachine())
		}
		return err
	})
}

// settleAll reports the outcome of finished or interrupted moves to the nodes. Of a VM's two copies, it removes the one that the record
// does not name.
func (vs *Manager) settleAll(ctx context.Context) {
	defer vs.beginSettle("")
	for _, f := range vs.unsettled() {
		if !vs.beginSettle(f.vm.ID) {
			continue
		}
		v, known := vs.cfg.Records.VMOf(f.vm.ID)
		if !known || v.Removing {
			continue // an orphan can be recovered, and a removal is already in progress
		}
		v, err := vs.cfg.Records.UpdateVM(ctx, v, func(*types.VM) error { return nil }) // read the current record from the store
		switch {
		case err != nil:
		case v.Node == f.vm.Node:
			err = vs.settle(ctx, f.vm.Node, v.ID)
		case vs.cluster.Restoring.Load() && !vs.hasCopy(v.Node, v.ID): // this may be the only copy; see Relocate
		default:
			err = vs.removeAt(cluster.Confirmed(ctx), f.vm.Node, v.ID)
		}
		if err != nil {
			vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "VM move not committed on node; will retry", cluster.NodeAttr(f.vm.Node), slog.String("vm_id", string(f.vm.ID)), cluster.ErrAttr(err))
		}
	}
}

// beginSettle blocks new moves of a VM and reports whether none is in flight. Otherwise the outcome of an earlier move could start a copy
// that the current move has stopped.
func (vs *Manager) beginSettle(id types.VMID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.settling = id
	return !vs.moving[id]
}

// unsettled returns the copies whose move has finished or was interrupted, and whose node awaits the outcome.
func (vs *Manager) unsettled() []nodeVM {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	var out []nodeVM
	for _, n := range vs.nodes {
		for id, f := range n.vms {
			if f.moving && n.reachable && !vs.moving[id] {
				out = append(out, f)
			}
		}
	}
	return out
}
