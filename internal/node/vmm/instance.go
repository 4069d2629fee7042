package vmm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/image/qcow2"
	"github.com/cloister-dev/cloister/internal/node/vmm/cloudinit"
	"github.com/cloister-dev/cloister/internal/rpc/vmstream"
)

// instance is the in-memory state of one VM.
type instance struct {
	*Manager
	id  types.VMID
	dir string
	// opLock is held by the operation that changes the VM.
	opLock chan struct{}
	// arriving has the streams from the source node during a live move. opLock guards it.
	arriving *vmstream.Streams

	mu sync.Mutex
	// rec is replaced as a whole by the holder of opLock.
	rec *record
	// run is the running QEMU process, or nil.
	run  *qemuProcess
	gone bool
}

func (ms *Manager) newInstance(rec *record) *instance {
	return &instance{Manager: ms, id: rec.ID, dir: filepath.Join(ms.cfg.Dir, string(rec.ID)), opLock: make(chan struct{}, 1), rec: rec}
}

// lock acquires opLock.
func (m *instance) lock(ctx context.Context) (release func(), err error) {
	select {
	case m.opLock <- struct{}{}:
	case <-ctx.Done():
		return nil, errdefs.Unavailablef("VM %s is busy: %v", m.id, ctx.Err())
	}
	release = func() { <-m.opLock }
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gone {
		release()
		return nil, errdefs.NotFoundf("VM %s no longer exists", m.id)
	}
	return release, nil
}

func (m *instance) info() Info {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := Info{VM: m.rec.VM, Status: m.rec.Status, MachineType: m.rec.MachineType, Snapshots: m.rec.Snapshots, Moving: m.rec.Moving, AgentToken: m.rec.AgentToken}
	out.Status.Interrupted = m.rec.Interrupted && m.rec.Status.Cause == types.CauseShutdown
	if m.run != nil && m.rec.Status.State == types.VMRunning {
		out.Readiness, _ = m.run.boot.get()
	}
	if m.rec.Started {
		out.Addresses, out.CPURecorded = m.rec.Addresses, m.rec.CPU != nil
	}
	return out
}

func (m *instance) current() (record, *qemuProcess) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return *m.rec, m.run
}

// update updates and writes the record, and notifies followers. The caller holds opLock.
func (m *instance) update(f func(*record)) error {
	rec, _ := m.current()
	f(&rec)
	err := rec.write(m.dir)
	m.mu.Lock()
	m.rec = &rec // keep the actual state in memory even if the write failed
	m.mu.Unlock()
	m.notify()
	return err
}

func status(s types.VMState, reason string) types.VMStatus {
	return types.VMStatus{State: s, Reason: reason, Since: time.Now().UTC()}
}

// Put creates a VM with a disk based on its image, or updates the definition of an existing VM. first is the cloud-init configuration for
// the first boot, and may be nil. Errors: ErrUnsupported without QEMU, ErrExhausted, ErrNotFound if the node lacks the image.
func (ms *Manager) Put(ctx context.Context, vm types.VM, first *types.FirstBoot) (Info, error) {
	if !vm.ID.Valid() || !IsDigest(vm.Image) || !vm.Format.Valid() || vm.Hardware.Check() != nil || vm.CPUs < 1 || vm.MemoryBytes < 1 || vm.DiskBytes < 1 {
		return Info{}, errdefs.Invalidf("VM %.40q: invalid definition", vm.ID)
	}
	if _, err := ms.Tools(); err != nil {
		return Info{}, err
	}
	ms.mu.Lock()
	m := ms.instances[vm.ID]
	fresh := m == nil
	if fresh {
		m = ms.newInstance(&record{VM: vm, MachineType: ms.tools.MachineType, Status: status(types.VMCreating, "its disk is being created")})
		ms.instances[vm.ID] = m
	}
	ms.mu.Unlock()
	release, err := m.lock(ctx)
	if err != nil {
		return Info{}, err
	}
	defer release()
	if rec, _ := m.current(); rec.Created {
		err = m.applyDefinition(ctx, &vm)
		return m.info(), err
	}
	if err := m.create(ctx, first); err != nil {
		return Info{}, errors.Join(fmt.Errorf("create VM %s: %w", vm.ID, err), m.destroy())
	}
	return m.info(), nil
}

// create creates the VM's files. The caller holds opLock.
func (m *instance) create(ctx context.Context, first *types.FirstBoot) error {
	rec, _ := m.current()
	if err := m.requireImages(&rec.VM); err != nil {
		return err
	}
	if err := m.checkSpace(ctx, &rec); err != nil {
		return err
	}
	held := types.Resources{DiskBytes: rec.DiskBytes}
	if err := m.cfg.Capacity.Allocate(ctx, "VM "+rec.Name, held); err != nil {
		return err
	}
	err := m.createDir(&rec)
	if err == nil {
		err = errors.Join(m.createDisk(&rec), m.createHardware(&rec))
	}
	if err == nil && first != nil {
		err = cloudinit.Write(filepath.Join(m.dir, seedFile), seedIdentity(&rec), first)
	}
	if err == nil {
		err = m.update(func(r *record) {
			r.Created, r.Seeded, r.Status = true, first != nil, status(types.VMStopped, "it has not been started yet")
		})
	}
	if err != nil {
		err = errors.Join(err, m.cfg.Capacity.Adjust(ctx, types.Resources{}.Sub(held)))
	}
	return err
}

// seedIdentity returns the VM's identity for cloud-init.
func seedIdentity(rec *record) cloudinit.Identity {
	return cloudinit.Identity{ID: rec.ID, Host: rec.Name, MAC: macOf(rec.ID)}
}

func (m *instance) createDir(rec *record) error {
	if err := os.Mkdir(m.dir, dirMode); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return rec.write(m.dir)
}

// createDisk creates a disk that is backed by the VM's image.
func (m *instance) createDisk(rec *record) error {
	f, err := os.OpenFile(filepath.Join(m.dir, diskFile), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, fileMode)
	if err != nil {
		return err
	}
	err = qcow2.WriteOverlay(f, "../"+imagesDir+"/"+digestName(rec.Image), string(rec.Format), rec.DiskBytes)
	return errors.Join(err, f.Chown(jail.Nobody, jail.Nobody), f.Sync(), f.Close())
}

// inJail is the VM directory inside a jail. The disk's relative path to its image is valid both there and on the host.
const inJail, seedInJail = "/machines", "/seed"

func (m *instance) diskInJail() string { return filepath.Join(inJail, string(m.id), diskFile) }

func (m *instance) binds(rec *record) []jail.Bind {
	out := []jail.Bind{
		{From: filepath.Join(m.dir, diskFile), At: m.diskInJail(), Writable: true},
		{From: m.imagePath(rec.Image), At: filepath.Join(inJail, imagesDir, digestName(rec.Image))},
	}
	if rec.Seeded {
		out = append(out, jail.Bind{From: filepath.Join(m.dir, seedFile), At: seedInJail})
	}
	if rec.AgentToken != "" {
		out = append(out, jail.Bind{From: m.agent.path, At: agentInJail}, jail.Bind{From: filepath.Join(m.dir, identityFile), At: identityInJail})
	}
	return append(out, m.hardwareBinds(rec)...)
}

// destroy unregisters a VM and deletes its files. The caller holds opLock, and QEMU is not running.
func (m *instance) destroy() error {
	rec, _ := m.current()
	m.mu.Lock()
	m.gone = true
	m.mu.Unlock()
	m.Manager.mu.Lock()
	delete(m.instances, m.id)
	m.Manager.mu.Unlock()
	m.notify()
	trash := filepath.Join(m.cfg.Dir, goneMark+string(m.id))
	if err := os.Rename(m.dir, trash); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("delete VM %s: %w", m.id, err)
	}
	if err := os.RemoveAll(trash); err != nil {
		return fmt.Errorf("delete VM %s: %w", m.id, err)
	}
	return m.dropImages(&rec.VM)
}

// Delete force-stops a VM and deletes it with its disk. A missing VM is not an error.
func (ms *Manager) Delete(ctx context.Context, id types.VMID) error {
	m, err := ms.find(id)
	if err != nil {
		return nil // already removed
	}
	release, err := m.lock(ctx)
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer release()
	if _, r := m.current(); r != nil {
		r.exitReason.Store(&offRemoved)
		r.quit(ctx)
		if err := m.reap(ctx, r); err != nil {
			return err
		}
	}
	rec, _ := m.current()
	if err := m.cfg.Capacity.Adjust(ctx, types.Resources{}.Sub(heldDisk(&rec))); err != nil {
		return err
	}
	return m.destroy()
}

// recover reattaches to the QEMU that an earlier process started, or records that it is gone.
func (m *instance) recover(ctx context.Context) error {
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	rec, _ := m.current()
	if !rec.Created { // the create was never acknowledged, so its caller retries
		if err := m.cfg.Cgroups.Remove(ctx, string(m.id)); err != nil { // an arriving VM has a QEMU process
			return err
		}
		return m.destroy()
	}
	if err := m.cfg.Capacity.Adjust(ctx, heldDisk(&rec)); err != nil {
		return err
	}
	if !rec.Started {
		return nil
	}
	if rec.Boot == bootID() {
		r, err := m.attach(ctx, reattachTimeout)
		if err == nil {
			return m.adopt(ctx, &rec, r)
		}
		m.log.WarnContext(ctx, "QEMU process of a VM not found", slog.String("vm_id", string(m.id)), slog.Any("err", err))
	}
	if err := m.cfg.Cgroups.Remove(ctx, string(m.id)); err != nil { // kill any remaining process, so that two never write to the disk
		return err
	}
	restarted := rec.Boot != bootID()
	again := rec.AutoStart && restarted && (rec.Ending == nil || rec.Ending.Restart)
	err = m.update(func(r *record) {
		r.Started, r.Network, r.Ending = false, nil, nil
		if !m.hasMemory() {
			r.AgentToken = ""
		}
		switch {
		case restarted:
			r.Status = status(types.VMStopped, "the host of its node was restarted")
		case rec.Ending != nil:
			r.Status = status(types.VMStopped, "it was turned off")
		default:
			r.Status = status(types.VMCrashed, "QEMU exited while the node's daemon was not running")
		}
	})
	if again {
		m.background(func(ctx context.Context) { m.autoStart(ctx, "after a host restart") })
	}
	return err
}

// adopt takes over a running QEMU. The caller holds opLock.
func (m *instance) adopt(ctx context.Context, rec *record, r *qemuProcess) error {
	if rec.Network != nil {
		if err := m.cfg.Networks.Adopt(ctx, *rec.Network, rec.policy()); err != nil {
			m.log.WarnContext(ctx, "VM network not recovered", slog.String("vm_id", string(m.id)), slog.Any("err", err))
		}
	}
	if rec.Status.State == types.VMRunning && !rec.Moving && !m.hasMemory() { // it may have been departing
		if err := r.resume(ctx); err != nil {
			m.log.WarnContext(ctx, "VM may still be paused for a move", slog.String("vm_id", string(m.id)), slog.Any("err", err))
		}
	}
	if err := errors.Join(m.cancelHibernate(ctx, r), m.cfg.Capacity.Adjust(ctx, running(&rec.VM)), m.cfg.Cgroups.Put(string(m.id), r.client.PID(), groupSize(&rec.VM))); err != nil {
		return err
	}
	m.memory.set(m.id, rec.MemoryBytes)
	m.assignCPU(&rec.VM)
	m.begin(r)
	if rec.Ending != nil {
		m.background(func(ctx context.Context) { m.driveShutdown(ctx, r) })
	}
	return nil
}

// running returns the resources that a running VM uses in addition to its disk.
func running(vm *types.VM) types.Resources {
	size := vm.Size()
	size.DiskBytes = 0
	return size
}

// autoStart starts a VM in the background, and records a failure in its status.
func (m *instance) autoStart(ctx context.Context, why string) {
	if err := m.command(ctx, types.VMStart, 0); err != nil {
		m.log.WarnContext(ctx, "VM not started", slog.String("vm_id", string(m.id)), slog.String("when", why), slog.Any("err", err))
		if release, busy := m.lock(ctx); busy == nil {
			defer release()
			reason := fmt.Sprintf("it could not be started %s: %v", why, err)
			_ = m.update(func(r *record) { r.Status.Cause, r.Status.Reason = "", reason }) // the failure is logged above
		}
	}
}
