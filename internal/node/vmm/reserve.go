package vmm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

// metadataBytes estimates the files of a new VM, or the tables of a snapshot.
const metadataBytes = 1 << 20

// frozen reports whether the node has paused the VM for its writes.
func (r *record) frozen() bool { return r.Status.Cause == types.CauseLowDisk }

// WithClaim returns a context whose writes are admitted for a project, until release is called.
func (ms *Manager) WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func()) {
	return ms.cfg.Disk.WithClaim(ctx, p)
}

// checkSpace rejects work that writes little but lets a disk grow, if the VM's project is out of space.
func (m *instance) checkSpace(ctx context.Context, rec *record) error {
	ctx, release := m.WithClaim(ctx, rec.Project)
	defer release()
	return diskclaim.From(ctx).Reserve(metadataBytes)
}

// usedBytes returns the space that the VM's disk and saved memory take.
func (m *instance) usedBytes() (bytes int64) {
	for _, name := range []string{diskFile, memoryFile} {
		var st syscall.Stat_t
		if syscall.Stat(filepath.Join(m.dir, name), &st) == nil {
			bytes += st.Blocks * 512
		}
	}
	return bytes
}

// flatBytes returns the size of the disk when it is merged with its image. The caller holds opLock, and the VM is stopped.
func (m *instance) flatBytes(ctx context.Context, rec *record) (int64, error) {
	spec := m.toolJail(m.tools.Image, "measure", "--output=json", "-f", "qcow2", "-O", "qcow2", m.diskInJail())
	spec.Binds = m.binds(rec)
	out, err := runTool(ctx, spec) // no timeout, because the duration depends on the disk's size
	if err != nil {
		return 0, err
	}
	var size struct {
		Required int64 `json:"required"`
	}
	if err := json.Unmarshal(out, &size); err != nil {
		return 0, fmt.Errorf("measure the disk of VM %s: %w", rec.Name, err)
	}
	return min(size.Required, rec.DiskBytes+rec.DiskBytes/tablesPart), nil
}

// admitCopies reserves the space for flattened copies of the disk. done charges them, because no sample includes their files. The caller
// holds opLock, and the VM is stopped.
func (m *instance) admitCopies(ctx context.Context, rec *record, copies int64) (done func(), err error) {
	bytes, err := m.flatBytes(ctx, rec)
	if err != nil {
		return nil, err
	}
	ctx, release := m.WithClaim(ctx, rec.Project)
	claim := diskclaim.From(ctx)
	if err := claim.Reserve(copies * bytes); err != nil {
		release()
		return nil, err
	}
	return func() {
		_ = claim.Use(bytes) // it is reserved, and one copy remains
		release()
	}, nil
}

// DiskUsage samples the space that each VM takes.
func (ms *Manager) DiskUsage() []pressure.Usage {
	ms.mu.Lock()
	all := ms.all()
	ms.mu.Unlock()
	out := make([]pressure.Usage, 0, len(all))
	for _, m := range all {
		rec, r := m.current()
		u := pressure.Usage{ID: types.SandboxID(m.id), Project: rec.Project, Guest: pressure.NoGuest, Bytes: m.usedBytes()}
		if r != nil && rec.Created && !rec.Moving {
			u.Guest = r.client.PID()
		}
		out = append(out, u)
	}
	return out
}

// Freeze pauses a running VM in the background, until Thaw. It ignores a VM that is missing, busy or shutting down.
func (ms *Manager) Freeze(id types.VMID) {
	m, err := ms.find(id)
	if err != nil {
		return
	}
	m.whenIdle(func(ctx context.Context, r *qemuProcess, rec *record) error {
		if rec.Status.State != types.VMRunning || rec.Moving || rec.Ending != nil {
			return nil
		}
		next := status(types.VMPaused, types.ReasonVMFrozen)
		next.Cause = types.CauseLowDisk
		m.log.WarnContext(ctx, "VM paused", slog.String("vm_id", string(m.id)), slog.String("reason", next.Reason))
		err := m.update(func(r *record) { r.Status = next }) // first, because QEMU may respond late
		return errors.Join(r.client.Do(ctx, "stop", nil, nil), err)
	})
}

// Thaw resumes in the background the VMs that Freeze has paused. It ignores those that are busy.
func (ms *Manager) Thaw() {
	ms.mu.Lock()
	all := ms.all()
	ms.mu.Unlock()
	for _, m := range all {
		if rec, _ := m.current(); rec.frozen() {
			m.whenIdle(func(ctx context.Context, r *qemuProcess, rec *record) error {
				return m.thaw(ctx, r, rec, "its node has enough disk space again")
			})
		}
	}
}

// thaw resumes a VM if it is frozen, and updates rec. The caller holds opLock.
func (m *instance) thaw(ctx context.Context, r *qemuProcess, rec *record, reason string) error {
	if r == nil || !rec.frozen() {
		return nil
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	m.setClock()
	rec.Status = status(types.VMRunning, reason)
	return m.update(func(r *record) { r.Status = rec.Status })
}

// whenIdle calls do in the background with opLock held, unless the VM is off or an operation holds the lock.
func (m *instance) whenIdle(do func(context.Context, *qemuProcess, *record) error) {
	m.background(func(ctx context.Context) {
		select {
		case m.opLock <- struct{}{}:
		default:
			return
		}
		defer func() { <-m.opLock }()
		call, cancel := context.WithTimeout(ctx, qmpTimeout)
		defer cancel()
		if rec, r := m.current(); r != nil {
			if err := do(call, r, &rec); err != nil && ctx.Err() == nil {
				m.log.WarnContext(ctx, "VM not paused or resumed for disk space", slog.String("vm_id", string(m.id)), slog.Any("err", err))
			}
		}
	})
}

func errFrozen(rec *record) error {
	return errdefs.Conflictf("VM %s is paused: %s", rec.Name, rec.Status.Reason)
}
