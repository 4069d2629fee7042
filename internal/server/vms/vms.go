// Package vms manages the virtual machines of a cluster.
//
// It owns the VM records, places VMs on nodes, and polls the nodes for VM status. Package vmm runs the VMs on each node. A VM's record
// names the one node that has its disk, and the server never starts the VM on any other node.
//
// mu guards the state reported by nodes and is never held during an RPC. scheduling comes before it in the lock order.
package vms

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// Records stores VM records. Methods that return no error read memory only.
type Records interface {
	vmimages.Records
	VMNamed(p types.Project, name string) (types.VM, bool)
	VMOf(id types.VMID) (types.VM, bool)
	CreateVM(ctx context.Context, v types.VM) error
	UpdateVM(ctx context.Context, v types.VM, change func(*types.VM) error) (types.VM, error)
	DeleteVM(ctx context.Context, v types.VM) error
}

// ServiceClient returns the VM service client of a node, or false if the node is not connected.
type ServiceClient func(types.NodeID) (vmv1connect.MachineServiceClient, bool)

// Config holds the dependencies of the VM manager. Records is nil on a node, which then manages no VMs.
type Config struct {
	Records   Records
	Service   ServiceClient
	Networks  networks
	Admission *admission.Controller
	// KeySecret derives the SSH keys with which the server logs in to VMs on behalf of credential holders.
	KeySecret []byte
	// SSHAddress is the HOST:PORT of the SSH gateway, or empty if the gateway is disabled.
	SSHAddress string
	// HTTPClient returns an HTTP client that sends every request to a node's internal endpoint.
	HTTPClient func(types.NodeID) (*http.Client, error)
}

// Manager manages the virtual machines of a cluster. It is safe for concurrent use.
type Manager struct {
	// updates and exports serialize these operations for each VM.
	updates, exports keylock.Set[types.VMID]
	*credentials

	Streams *Streams

	cluster *cluster.Cluster
	images  *vmimages.Manager
	cfg     Config
	client  *nodeClient
	growing flight.Group[types.VMID, struct{}]
	// scheduling serializes the placement of new VMs.
	scheduling sync.Mutex

	mu    sync.Mutex
	nodes map[types.NodeID]*node
	polls map[types.NodeID]*poll
	// creating has the VMs with a create request in flight.
	creating map[types.VMID]bool
	// placed has those of them for which a node has been chosen.
	placed map[types.VMID]placement
	// moving has the VMs with a move request in flight.
	moving map[types.VMID]bool
	// settling is the VM whose earlier move settleAll is currently finishing.
	settling types.VMID
}

// New returns the VM manager of a cluster.
func New(cl *cluster.Cluster, images *vmimages.Manager, cfg Config) *Manager {
	vs := &Manager{
		cluster: cl, images: images, cfg: cfg, nodes: make(map[types.NodeID]*node), polls: make(map[types.NodeID]*poll),
		creating: make(map[types.VMID]bool), moving: make(map[types.VMID]bool), placed: make(map[types.VMID]placement),
		client: &nodeClient{cluster: cl, images: images, service: cfg.Service, reach: cfg.HTTPClient},
	}
	vs.Streams = &Streams{find: vs.findUsable, client: vs.client}
	vs.credentials = &credentials{vms: vs, records: cfg.Records, keySecret: cfg.KeySecret, sshAddress: cfg.SSHAddress}
	if cfg.Records != nil {
		for _, v := range cfg.Records.VMs() {
			cl.Nodes.SetVMsPending(v.Node, true)
		}
	}
	return vs
}

func (vs *Manager) requireServer() error {
	if vs.cfg.Records == nil {
		return errdefs.Unsupportedf("VMs are managed by the cluster's server; send the request there")
	}
	return nil
}

// VM is a VM record with the status that its node last reported.
type VM struct {
	types.VM
	Status    types.VMStatus
	Readiness types.VMReadiness
	// Accel is the CPU accelerator: kvm, or the much slower tcg.
	Accel string
	// Snapshots are the snapshots of the VM's disk.
	Snapshots []types.VMSnapshot
	// Addresses are the guest's IP addresses, if known.
	Addresses []string
}

// List returns the VMs in the request's scope, sorted by project and name.
func (vs *Manager) List(ctx context.Context) []VM {
	out := []VM{}
	if vs.cfg.Records == nil {
		return out
	}
	scope := types.ScopeOf(ctx)
	for _, v := range vs.cfg.Records.VMs() {
		if scope.Sees(v.Project) {
			out = append(out, vs.withStatus(v))
		}
	}
	return out
}

// Get returns a VM by ID, or by name in the request's project. Errors: ErrNotFound.
func (vs *Manager) Get(ctx context.Context, ref string) (VM, error) {
	v, err := vs.find(ctx, ref)
	if err != nil {
		return VM{}, err
	}
	return vs.withStatus(v), nil
}

func (vs *Manager) find(ctx context.Context, ref string) (types.VM, error) {
	if err := vs.requireServer(); err != nil {
		return types.VM{}, err
	}
	v, ok := cluster.FindByRef(ctx, ref, vs.cfg.Records.VMNamed, vs.cfg.Records.VMOf, func(v types.VM) types.Project { return v.Project })
	if !ok {
		return types.VM{}, errdefs.NotFoundf("virtual machine %.80q does not exist", ref)
	}
	return v, nil
}

// CountOnNode returns the number of VMs whose disks are on a node.
func (vs *Manager) CountOnNode(id types.NodeID) int { return len(vs.NamesOnNode(id)) }

// NamesOnNode returns the names of those VMs.
func (vs *Manager) NamesOnNode(id types.NodeID) (names []string) {
	if vs.cfg.Records != nil {
		for _, v := range vs.cfg.Records.VMs() {
			if v.Node == id {
				names = append(names, v.Name)
			}
		}
	}
	return names
}

// findUsable is find for a VM that exists on a node and is not being removed.
func (vs *Manager) findUsable(ctx context.Context, ref string) (types.VM, error) {
	v, err := vs.find(ctx, ref)
	switch {
	case err != nil:
		return v, err
	case v.Removing:
		return v, errdefs.Conflictf("VM %s is being removed", v.Name)
	case v.Node == "":
		return v, errdefs.Conflictf("VM %s has not been created on a node yet", v.Name)
	}
	return v, nil
}

// findNotMoving is findUsable for operations that change a VM. A concurrent move would lose or delay the change.
func (vs *Manager) findNotMoving(ctx context.Context, ref string) (types.VM, error) {
	v, err := vs.findUsable(ctx, ref)
	if err == nil && vs.isMoving(v.ID) {
		err = errdefs.Conflictf("VM %s is being moved to another node; retry when the move has finished", v.Name)
	}
	return v, err
}

// Command sends an action such as start or stop to a VM's node and returns the resulting status. Slow actions continue in the background. grace
// is how long the guest has to shut down.
// Errors: ErrNotFound, ErrConflict if the VM's state does not allow the action, ErrExhausted if the node is full, ErrUnavailable if it is
// unreachable.
func (vs *Manager) Command(ctx context.Context, ref string, action types.VMAction, grace time.Duration) (VM, error) {
	v, err := vs.findNotMoving(ctx, ref)
	if err != nil {
		return VM{}, err
	}
	if action != types.VMStart && action != types.VMRestart {
		return vs.command(ctx, &v, action, grace, 0)
	}
	var out VM
	err = vs.withQuota(ctx, &v, &Request{}, func() (err error) { out, err = vs.command(ctx, &v, action, grace, 0); return err })
	return out, err
}

func (vs *Manager) command(ctx context.Context, v *types.VM, action types.VMAction, grace time.Duration, reservation uint64) (VM, error) {
	if err := vs.cluster.CheckVMStart(v.Node); err != nil && action == types.VMStart {
		return vs.withStatus(*v), err
	}
	err := vs.client.call(ctx, v.Node, func(ctx context.Context, at vmv1connect.MachineServiceClient) error {
		resp, err := at.Command(ctx, &vmv1.CommandRequest{Id: string(v.ID), Action: string(action), Grace: durationpb.New(grace), Reservation: reservation})
		if err == nil {
			vs.applyResponse(ctx, v.Node, resp.GetMachine())
			vs.cluster.Nodes.UpdateLoad(v.Node, resp.GetLoad())
		}
		return err
	})
	return vs.withStatus(*v), err
}

// Change lists the fields of a VM to update. A nil field is left unchanged.
type Change struct {
	Name      *string
	AutoStart *bool
	// ClosedPorts makes proxies require the traffic token.
	ClosedPorts *bool
	// CPUs, MemoryBytes and DiskBytes can change only while the VM is off. The disk can only grow.
	CPUs                   *int
	MemoryBytes, DiskBytes *int64
	Protected              *bool
	// ISOs replaces the discs while the VM is off.
	ISOs *[]string
}

func set[T any](to, from *T) {
	if from != nil {
		*to = *from
	}
}

func (c *Change) apply(v *types.VM) error {
	set(&v.Name, c.Name)
	set(&v.AutoStart, c.AutoStart)
	set(&v.Protected, c.Protected)
	set(&v.CPUs, c.CPUs)
	set(&v.MemoryBytes, c.MemoryBytes)
	set(&v.DiskBytes, c.DiskBytes)
	if c.ClosedPorts != nil {
		v.Ports = &types.Ports{Closed: *c.ClosedPorts}
	}
	return nil
}

// checkUnprotected rejects an operation that would destroy the data of a protected VM.
func checkUnprotected(v *types.VM) error {
	if v.Protected {
		return errdefs.Conflictf("VM %s is protected; run `cloister vm protect %s off` first", v.Name, v.Name)
	}
	return nil
}

// Update changes a VM's record and sends it to the node. Errors: ErrNotFound, ErrInvalid, ErrConflict if the name is taken, ErrExhausted.
func (vs *Manager) Update(ctx context.Context, ref string, c Change) (VM, error) {
	v, release, err := vs.lock(ctx, ref)
	if err != nil {
		return VM{}, err
	}
	defer release()
	if c.Name != nil {
		if err := types.CheckVMName(*c.Name); err != nil {
			return VM{}, err
		}
	}
	if c.ISOs != nil {
		if err := vs.changeDiscs(ctx, &v, *c.ISOs); err != nil {
			return VM{}, err
		}
	}
	if c.CPUs != nil || c.MemoryBytes != nil || c.DiskBytes != nil { // the node must accept the new size first
		next := v
		set(&next.CPUs, c.CPUs)
		set(&next.MemoryBytes, c.MemoryBytes)
		set(&next.DiskBytes, c.DiskBytes)
		if err := vs.resize(ctx, &next); err != nil {
			return VM{}, err
		}
		c.CPUs, c.MemoryBytes, c.DiskBytes = &next.CPUs, &next.MemoryBytes, &next.DiskBytes
	}
	old := v.Name
	v, err = vs.cfg.Records.UpdateVM(ctx, v, c.apply)
	if err != nil {
		return VM{}, err
	}
	vs.publish(&v)
	if v.Name != old {
		vs.emit(ctx, "vm_renamed", &v, "renamed from "+old)
	}
	if err := vs.put(ctx, v.Node, &v, nil, 0); err != nil { // the record is already stored; the next update sends all of it again
		vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "VM update not sent to its node", cluster.NodeAttr(v.Node), slog.String("vm_id", string(v.ID)), cluster.ErrAttr(err))
	}
	return vs.withStatus(v), nil
}

// resize checks the new size of a VM and has its node apply it.
func (vs *Manager) resize(ctx context.Context, next *types.VM) error {
	if err := checkSize(next, &types.DiskImage{}); err != nil {
		return err
	}
	if err := vs.checkFits(next); err != nil {
		return err
	}
	grown := func(now VM) types.Resources { return sizeWith(next, now.Snapshots) }
	return vs.growDisk(ctx, next.ID, grown, func(ctx context.Context) error { return vs.put(ctx, next.Node, next, nil, 0) })
}

// put creates or updates a VM on a node.
func (vs *Manager) put(ctx context.Context, id types.NodeID, v *types.VM, first *types.FirstBoot, reservation uint64) error {
	return vs.client.call(ctx, id, func(ctx context.Context, at vmv1connect.MachineServiceClient) error {
		resp, err := at.PutMachine(ctx, &vmv1.PutMachineRequest{Machine: wire.VMToWire(v), FirstBoot: wire.FirstBootToWire(first), Reservation: reservation})
		if err == nil {
			vs.applyResponse(ctx, id, resp.GetMachine())
		}
		return err
	})
}

// Delete deletes a VM and its disk in any state. If it is interrupted, the next call finishes the removal.
// Errors: ErrNotFound, ErrUnavailable if the node is unreachable.
func (vs *Manager) Delete(ctx context.Context, ref string) error {
	v, err := vs.find(ctx, ref)
	if err := cmp.Or(err, vs.cluster.MayDelete(ctx)); err != nil {
		return err
	}
	if vs.isCreating(v.ID) || vs.isMoving(v.ID) {
		return errdefs.Conflictf("VM %s is being created or moved; retry shortly", v.Name)
	}
	if _, connected := vs.cfg.Service(v.Node); vs.cluster.Nodes.Has(v.Node) && (!connected || vs.cluster.Nodes.IsDown(v.Node)) {
		return errdefs.Unavailablef("cannot remove VM %s: node %s is unreachable; retry when it is back", v.Name, vs.cluster.Nodes.NameOf(v.Node))
	}
	if v, err = vs.cfg.Records.UpdateVM(ctx, v, func(v *types.VM) error { v.Removing = true; return checkUnprotected(v) }); err != nil {
		return err
	}
	if v.Node != "" && vs.cluster.Nodes.Has(v.Node) { // a node that left the cluster took the disk with it
		if err := vs.removeAt(ctx, v.Node, v.ID); err != nil {
			return fmt.Errorf("VM %s is only partly removed; remove it again: %w", v.Name, err)
		}
	}
	if err := vs.cfg.Records.DeleteVM(ctx, v); err != nil {
		return err
	}
	uncount(vs.cluster, &v) // free the quota now, for a create that follows immediately
	vs.cluster.VMs.Drop(types.SandboxID(v.ID))
	if v.Member.Network != "" {
		vs.cfg.Networks.DeleteVM(types.SandboxID(v.ID))
	}
	vs.emit(ctx, "vm_removed", &v, "removed")
	return vs.images.DeleteIfUnused(v.Images()...)
}

func (vs *Manager) removeAt(ctx context.Context, node types.NodeID, id types.VMID) error {
	if err := vs.cluster.MayDelete(ctx); err != nil {
		return err
	}
	return vs.client.call(ctx, node, func(ctx context.Context, at vmv1connect.MachineServiceClient) error {
		resp, err := at.RemoveMachine(ctx, &vmv1.RemoveMachineRequest{Id: string(id)})
		if err == nil {
			vs.cluster.Nodes.UpdateLoad(node, resp.GetLoad())
			vs.dropCopy(node, id)
		}
		return err
	})
}

func (vs *Manager) emit(ctx context.Context, kind string, v *types.VM, what string) {
	vs.cluster.Emit(ctx, cluster.Event{
		Type: kind, NodeID: v.Node, Project: v.Project, Message: fmt.Sprintf("VM %s %s", v.Name, what),
		Fields: map[string]string{"vm_id": string(v.ID), "name": v.Name},
	})
}
