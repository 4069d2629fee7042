package vmm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxSnapshots limits the snapshots of one VM.
const maxSnapshots = 32

// heldDisk returns the disk space allocated to a VM. In the worst case, each snapshot is as large as the disk.
func heldDisk(rec *record) types.Resources {
	return types.Resources{DiskBytes: rec.DiskBytes * int64(1+len(rec.Snapshots))}
}

// requireStopped returns the record of a stopped VM. The caller holds opLock.
func (m *instance) requireStopped() (*record, error) {
	rec, r := m.current()
	if r != nil {
		return nil, errdefs.Conflictf("VM %s is %s: run `cloister vm stop %s` first", rec.Name, rec.Status.State, rec.Name)
	}
	return &rec, nil
}

// requireIdleDisk is requireStopped for operations that change or copy the disk. It also rejects a VM that is moving or has saved memory, which
// needs its disk unchanged. The caller holds opLock.
func (m *instance) requireIdleDisk() (*record, error) {
	rec, err := m.requireStopped()
	if err == nil && rec.Moving {
		err = errMoving(rec)
	}
	if err == nil && m.hasMemory() {
		err = errdefs.Conflictf("VM %s has saved memory that its next start restores: start it, then stop it", rec.Name)
	}
	return rec, err
}

// onDisk runs qemu-img on the disk. The caller holds opLock, and the VM is stopped.
func (m *instance) onDisk(ctx context.Context, rec *record, args ...string) error {
	spec := m.toolJail(m.tools.Image, args...)
	spec.Binds = m.binds(rec)
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	_, err := runTool(ctx, spec)
	return err
}

// applyDefinition applies a changed definition to a VM. The caller holds opLock.
func (m *instance) applyDefinition(ctx context.Context, vm *types.VM) error {
	rec, _ := m.current()
	if vm.CPUs != rec.CPUs || vm.MemoryBytes != rec.MemoryBytes || vm.DiskBytes != rec.DiskBytes {
		if err := m.resize(ctx, vm); err != nil {
			return err
		}
	}
	if err := m.changeDiscs(vm); err != nil {
		return err
	}
	if err := m.applyNetwork(ctx, vm); err != nil {
		return err
	}
	return m.update(func(r *record) {
		r.Name, r.AutoStart, r.CPUs, r.MemoryBytes, r.DiskBytes = vm.Name, vm.AutoStart, vm.CPUs, vm.MemoryBytes, vm.DiskBytes
		r.Egress = vm.Egress
	})
}

func (m *instance) resize(ctx context.Context, vm *types.VM) error {
	rec, err := m.requireIdleDisk()
	if err != nil {
		return err
	}
	more := types.Resources{DiskBytes: (vm.DiskBytes - rec.DiskBytes) * int64(1+len(rec.Snapshots))}
	switch {
	case more.DiskBytes == 0:
		return nil
	case more.DiskBytes < 0:
		return errdefs.Invalidf("disk of %s: VM %s has %s, and disks can only grow: shrinking would lose data", types.FormatBytes(vm.DiskBytes), rec.Name, types.FormatBytes(rec.DiskBytes))
	}
	if err := m.cfg.Capacity.Allocate(ctx, "the disk of VM "+rec.Name, more); err != nil {
		return err
	}
	if err := m.grow(ctx, rec, vm.DiskBytes); err != nil {
		return errors.Join(fmt.Errorf("resize the disk of VM %s: %w", rec.Name, err), m.cfg.Capacity.Adjust(ctx, types.Resources{}.Sub(more)))
	}
	return nil
}

// grow grows the disk to size. The caller holds opLock, and the VM is stopped.
func (m *instance) grow(ctx context.Context, rec *record, size int64) error {
	return m.onDisk(ctx, rec, "resize", "-q", "-f", "qcow2", m.diskInJail(), strconv.FormatInt(size, 10))
}

// Snapshot saves the disk of a VM under a name. Errors: ErrNotFound, ErrConflict, ErrExhausted.
func (ms *Manager) Snapshot(ctx context.Context, id types.VMID, name string) (Info, error) {
	return ms.withDisk(ctx, id, func(m *instance, rec *record) error {
		if slices.ContainsFunc(rec.Snapshots, named(name)) {
			return errdefs.Conflictf("VM %s already has a snapshot %s", rec.Name, name)
		}
		if len(rec.Snapshots) >= maxSnapshots {
			return errdefs.Exhaustedf("VM %s has reached the limit of %d snapshots: remove one first", rec.Name, maxSnapshots)
		}
		if err := m.checkSpace(ctx, rec); err != nil {
			return err
		}
		held := types.Resources{DiskBytes: rec.DiskBytes}
		if err := m.cfg.Capacity.Allocate(ctx, "a snapshot of VM "+rec.Name, held); err != nil {
			return err
		}
		if err := m.createSnapshot(ctx, name); err != nil {
			return errors.Join(err, m.cfg.Capacity.Adjust(ctx, types.Resources{}.Sub(held)))
		}
		return m.update(func(r *record) {
			r.Snapshots = append(slices.Clone(r.Snapshots), types.VMSnapshot{Name: name, CreatedAt: time.Now().UTC()})
		})
	})
}

// Rollback restores the disk of a stopped VM from a snapshot, and discards its current contents. Errors: ErrNotFound, ErrConflict.
func (ms *Manager) Rollback(ctx context.Context, id types.VMID, name string) (Info, error) {
	return ms.withIdleDisk(ctx, id, func(m *instance, rec *record) error {
		if !slices.ContainsFunc(rec.Snapshots, named(name)) {
			return noSnapshot(rec, name)
		}
		if err := m.onDisk(ctx, rec, "snapshot", "-q", "-a", name, m.diskInJail()); err != nil {
			return err
		}
		return m.grow(ctx, rec, rec.DiskBytes) // the snapshot may predate a resize
	})
}

// DeleteSnapshot deletes a snapshot. Errors: ErrNotFound, ErrConflict.
func (ms *Manager) DeleteSnapshot(ctx context.Context, id types.VMID, name string) (Info, error) {
	return ms.withDisk(ctx, id, func(m *instance, rec *record) error {
		if !slices.ContainsFunc(rec.Snapshots, named(name)) {
			return noSnapshot(rec, name)
		}
		if err := m.deleteSnapshot(ctx, name); err != nil {
			return err
		}
		err := m.update(func(r *record) { r.Snapshots = slices.DeleteFunc(slices.Clone(r.Snapshots), named(name)) })
		return errors.Join(err, m.cfg.Capacity.Adjust(ctx, types.Resources{DiskBytes: -rec.DiskBytes}))
	})
}

func named(name string) func(types.VMSnapshot) bool {
	return func(s types.VMSnapshot) bool { return s.Name == name }
}

func noSnapshot(rec *record, name string) error {
	return errdefs.NotFoundf("VM %s has no snapshot %.80q", rec.Name, name)
}

// withIdleDisk runs an operation on the disk of a stopped VM.
func (ms *Manager) withIdleDisk(ctx context.Context, id types.VMID, do func(*instance, *record) error) (Info, error) {
	return ms.withDisk(ctx, id, func(m *instance, _ *record) error {
		rec, err := m.requireIdleDisk()
		if err != nil {
			return err
		}
		return do(m, rec)
	})
}

// withDisk runs an operation on the disk of a VM that is running or stopped, but not moving.
func (ms *Manager) withDisk(ctx context.Context, id types.VMID, do func(*instance, *record) error) (Info, error) {
	m, err := ms.find(id)
	if err != nil {
		return Info{}, err
	}
	release, err := m.lock(ctx)
	if err != nil {
		return Info{}, err
	}
	defer release()
	rec, r := m.current()
	if r == nil {
		_, err = m.requireIdleDisk()
	} else if rec.Moving {
		err = errMoving(&rec)
	}
	if err == nil {
		err = do(m, &rec)
	}
	return m.info(), err
}
