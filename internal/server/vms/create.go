package vms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// EngineName is the engine that nodes advertise if they can run VMs.
	EngineName = cluster.EngineVMs
	// LabelAccel is the label in which those nodes report their CPU accelerator.
	LabelAccel = types.LabelPrefix + "vm-accel"

	defaultCPUs          = 2
	defaultMemory        = 2 << 30
	defaultDisk          = 10 << 30
	maxCPUs              = 255
	minMemory, maxMemory = 16 << 20, 4 << 40
	maxDisk              = 64 << 40
	sectorBytes          = 512
)

// Request describes a VM to create. Zero sizes mean 2 CPUs, 2 GiB of memory, and a disk of 10 GiB or the image's size if that is larger.
type Request struct {
	Name        string
	Image       string
	CPUs        int
	MemoryBytes int64
	DiskBytes   int64
	// ISOs name the images for the CD drives. With one, Image may be empty.
	ISOs []string
	// Hardware overrides the image's defaults. Its discs are ignored.
	Hardware types.VMHardware
	// Node is the name or ID of the required node. If it is empty, the scheduler chooses.
	Node      string
	AutoStart bool
	// First configures the guest at first boot. Only the VM's node stores it.
	First types.FirstBoot
	// Off creates the VM without starting it.
	Off bool
	// Placement is the scheduling strategy, or empty for the cluster's default.
	Placement string
	// Ports controls external access to the VM's ports.
	Ports types.Ports
	// Egress are the outbound rules. nil selects those of a saved image, or else internet access, up to the project's ceiling.
	Egress *types.EgressRules
	// AsksForInternet makes a nil Egress replace the image's rules too.
	AsksForInternet bool
	// Metadata may contain scheduling constraints and a network, under the same keys as for a sandbox.
	Metadata map[string]string
	// Reserve names a reservation in the project's quota.
	Reserve string
	// By is the ID of the caller's key, or empty for root.
	By string
	// source is the VM to duplicate, or nil to create from the image.
	source *types.VM
}

// Create creates a VM and starts it. It stores the record first, to reserve the name, and adds the node once the disk exists there.
// Errors: ErrInvalid, ErrNotFound for the image, ErrConflict if the name is taken, ErrExhausted or ErrUnavailable if no node accepts the
// VM.
func (vs *Manager) Create(ctx context.Context, req *Request) (VM, error) {
	if err := errors.Join(vs.requireServer(), types.CheckVMName(req.Name), req.First.Check(), checkKeys(req.First.SSHKeys), CheckUserData(req.First.UserData)); err != nil {
		return VM{}, err
	}
	v, err := vs.newRecord(ctx, req)
	if err != nil {
		return VM{}, err
	}
	if err := vs.provision(ctx, &v, req); err != nil {
		return VM{}, err
	}
	return vs.withStatus(v), nil
}

// Measure returns the resources that the requested VM would use. Errors: ErrInvalid for its size, ErrNotFound for the image.
func (vs *Manager) Measure(ctx context.Context, req *Request) (types.Resources, error) {
	v, err := vs.newRecord(ctx, req)
	if err == nil {
		err = vs.checkFits(&v)
	}
	return v.Size(), err
}

// checkFits rejects a VM that is too large for its node or, if it has none yet, for every node.
func (vs *Manager) checkFits(v *types.VM) error {
	if d := vs.cluster.Nodes.Place(scheduler.Request{Project: v.Project, Resources: v.Size(), Engine: EngineName, Only: v.Node, VMs: vs.Hosts()}, time.Now()); d.TooLarge {
		return cluster.PlacementError(d)
	}
	return nil
}

// newRecord returns the record for a VM that does not exist yet.
func (vs *Manager) newRecord(ctx context.Context, req *Request) (types.VM, error) {
	image, err := baseImage(ctx, vs.images, req)
	if err != nil {
		return types.VM{}, err
	}
	v := types.VM{
		ID: types.NewVMID(), Name: req.Name, Project: types.ScopeOf(ctx).Project(), Image: image.Digest, ImageName: image.Name, Format: image.Format,
		CPUs: cmp.Or(req.CPUs, defaultCPUs), MemoryBytes: cmp.Or(req.MemoryBytes, defaultMemory), DiskBytes: cmp.Or(req.DiskBytes, max(defaultDisk, image.DiskBytes)),
		AutoStart: req.AutoStart, CreatedAt: time.Now().UTC(), CreatedBy: req.By, User: req.First.User, Ports: &req.Ports, Keyboard: image.Keyboard,
	}
	if v.Hardware, err = hardwareFor(ctx, vs.images, req, &image.Hardware); err != nil {
		return types.VM{}, err
	}
	v.Egress, err = vs.cluster.Ceilings.Of(v.Project).Admit(req.Egress, false)
	if req.Egress == nil && !req.AsksForInternet {
		v.Egress = image.Egress // provision narrows it
	}
	return v, cmp.Or(err, checkSize(&v, &image))
}

// provision stores the record of a new VM and creates the VM on the best node.
func (vs *Manager) provision(ctx context.Context, v *types.VM, req *Request) error {
	v.Egress = vs.cluster.Ceilings.Of(v.Project).Narrow(v.Egress) // a duplicate has the rules of its source
	ask := scheduler.Request{Project: v.Project, Resources: v.Size(), Engine: EngineName, Key: cmp.Or(v.Project.String(), string(v.ID))}
	if err := errors.Join(constrain(vs.cluster, &ask, req), vs.joinNetwork(ctx, v, req), needNetworks(&ask, v), needHardware(vs.cluster, &ask, &v.Hardware)); err != nil {
		return err
	}
	key, err := vs.loginKeyLine(v.ID)
	if err != nil {
		return err
	}
	req.First.SSHKeys = append(slices.Clip(req.First.SSHKeys), key)
	v.Owner = types.UserOf(ctx)
	defer vs.beginCreate(v.ID)()
	if err := vs.cfg.Records.CreateVM(ctx, *v); err != nil {
		return err
	}
	err = vs.withQuota(ctx, v, req, func() error { return vs.place(ctx, v, &ask, req) })
	if err != nil {
		err = fmt.Errorf("create VM %s: %w", v.Name, err)
		if v.Node == "" {
			err = errors.Join(err, vs.cfg.Records.DeleteVM(context.WithoutCancel(ctx), *v))
		}
		return err
	}
	vs.emit(ctx, "vm_created", v, "created")
	return nil
}

func checkKeys(keys []string) error {
	for _, key := range keys {
		if _, _, _, _, err := ssh.ParseAuthorizedKey([]byte(key)); err != nil || strings.ContainsAny(strings.TrimSpace(key), "\r\n") {
			return errdefs.Invalidf("SSH key %.40q: must be one line in the format of a .pub file", key)
		}
	}
	return nil
}

func checkSize(v *types.VM, image *types.DiskImage) error {
	switch {
	case v.CPUs < 1 || v.CPUs > maxCPUs:
		return errdefs.Invalidf("%d CPUs: must be 1 to %d", v.CPUs, maxCPUs)
	case v.MemoryBytes < minMemory || v.MemoryBytes > maxMemory:
		return errdefs.Invalidf("memory of %s: must be 16 MiB to 4 TiB; include the unit, for example 2GiB", types.FormatBytes(v.MemoryBytes))
	case v.DiskBytes < image.DiskBytes:
		return errdefs.Invalidf("disk of %s: image %s needs at least %s", types.FormatBytes(v.DiskBytes), image.Name, types.FormatBytes(image.DiskBytes))
	case v.DiskBytes > maxDisk || v.DiskBytes < 1:
		return errdefs.Invalidf("disk of %s: must be positive and at most 64 TiB, for example 20GiB", types.FormatBytes(v.DiskBytes))
	}
	v.DiskBytes = (v.DiskBytes + sectorBytes - 1) / sectorBytes * sectorBytes
	v.MemoryBytes = v.MemoryBytes >> 20 << 20 // QEMU takes memory in whole MiB
	return nil
}

// constrain adds the request's constraints to a scheduler request, with a strong preference for nodes with KVM.
func constrain(cl *cluster.Cluster, ask *scheduler.Request, req *Request) error {
	if err := cluster.ReadConstraints(ask, req.Metadata); err != nil {
		return err
	}
	fast, err := scheduler.ParsePreferences(LabelAccel + "=kvm*100")
	if err != nil {
		return err
	}
	ask.Preferences = append(ask.Preferences, fast...)
	if ask.Strategy = scheduler.Strategy(req.Placement); ask.Strategy != "" && !ask.Strategy.Valid() {
		return errdefs.Invalidf("placement %.40q: must be %s (the least loaded node), %s, %s or %s", req.Placement, scheduler.Spread, scheduler.Binpack, scheduler.RoundRobin, scheduler.Sticky)
	}
	if req.Node == "" {
		return nil
	}
	for _, n := range cl.Nodes.List(time.Now()) {
		if string(n.ID) == req.Node || n.Name == req.Node {
			ask.Only = n.ID
			return nil
		}
	}
	return errdefs.NotFoundf("node %.80q does not exist", req.Node)
}

// beginCreate marks a VM as being created until done is called. done then publishes what the node reported in the meantime.
func (vs *Manager) beginCreate(id types.VMID) (done func()) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.creating[id] = true
	return func() {
		vs.mu.Lock()
		delete(vs.creating, id)
		delete(vs.placed, id)
		vs.mu.Unlock()
		if v, ok := vs.cfg.Records.VMOf(id); ok {
			vs.publish(&v)
		}
	}
}

func (vs *Manager) isCreating(id types.VMID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return vs.creating[id]
}

// place creates and starts the VM on the first candidate node that succeeds. On success v.Node names that node.
func (vs *Manager) place(ctx context.Context, v *types.VM, ask *scheduler.Request, req *Request) error {
	d := vs.schedule(*v, ask, !req.Off)
	if len(d.Candidates) == 0 {
		return vs.cluster.Demand.Record(cluster.Unmet(v.Project.NameKey(v.Name), ask, &d, cluster.PlacementError(d)))
	}
	var failed error
	for _, node := range d.Candidates {
		err := vs.createAt(ctx, node, v, req)
		if err == nil {
			vs.cluster.Nodes.SetStickyFor(ask.Strategy, ask.Key, node)
		}
		if err == nil || v.Node != "" {
			return err
		}
		failed = errors.Join(failed, err)
		if ctx.Err() != nil || errors.Is(err, errdefs.ErrInvalid) {
			break
		}
	}
	return failed
}

// createAt creates a VM on a node, and removes it again on failure. The create is committed when the record names the node.
func (vs *Manager) createAt(ctx context.Context, node types.NodeID, v *types.VM, req *Request) error {
	diskSize := types.Resources{DiskBytes: v.DiskBytes} // the node allocates the disk first, and the rest at the start
	disk, running := vs.cluster.Nodes.Reserve(node, diskSize, false), vs.cluster.Nodes.NewReservation()
	if !req.Off {
		running = vs.cluster.Nodes.Reserve(node, v.Size().Sub(diskSize), false)
	}
	defer disk.Release(nil)
	defer running.Release(nil)
	if err := vs.client.sendImages(ctx, node, v, true); err != nil {
		return err
	}
	at := *v
	at.Node = node
	var err error
	switch {
	case req.source != nil:
		err = vs.copy(ctx, req.source, &types.VMCopy{VM: at, SSHKeys: req.First.SSHKeys, Reservation: disk.ID()})
	case req.Image == "" && req.First.UserData == "": // the installer creates the users
		err = vs.put(ctx, node, &at, nil, disk.ID())
	default:
		err = vs.put(ctx, node, &at, &req.First, disk.ID())
	}
	if err == nil && !req.Off {
		_, err = vs.command(ctx, &at, types.VMStart, 0, running.ID())
	}
	if err == nil {
		at, err = vs.cfg.Records.UpdateVM(context.WithoutCancel(ctx), *v, func(v *types.VM) error { v.Node = node; return nil })
	}
	if err == nil {
		*v = at
		return nil
	}
	if errors.Is(err, store.ErrUnconfirmed) { // the VM stays; reconcile adds the node to the record if the write is lost
		v.Node = node
		return err
	}
	if undo := vs.removeAt(context.WithoutCancel(ctx), node, v.ID); undo != nil { // the VM remains as an orphan
		vs.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "failed VM create may have left a disk on the node", cluster.NodeAttr(node), slog.String("vm_id", string(v.ID)), cluster.ErrAttr(undo))
	} else {
		uncount(vs.cluster, v)
	}
	return err
}

// RequestedSize converts the size in a request, in which 0 selects a default. Errors: ErrInvalid for the number of CPUs.
func RequestedSize(cpus int, memoryBytes, diskBytes int64) (types.Resources, error) {
	if cpus < 0 || cpus > maxCPUs {
		return types.Resources{}, errdefs.Invalidf("%d CPUs: must be 1 to %d", cpus, maxCPUs)
	}
	return types.Resources{MilliCPU: int64(cpus) * 1000, MemoryBytes: memoryBytes, DiskBytes: diskBytes}, nil
}
