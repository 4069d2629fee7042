package vmm

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/qcow2"
	"github.com/cloister-dev/cloister/internal/node/vmm/migrate"
	"github.com/cloister-dev/cloister/internal/rpc/vmstream"
)

const resumedForMove = "it was resumed for a move"

// Depart live-migrates a running VM to Arrive on another node. The VM runs until the target has nearly all of its state, and then stays
// paused until Settle or Remove. After an error it keeps running, so the target may own it only if Depart succeeds. Errors: ErrNotFound,
// ErrConflict.
func (ms *Manager) Depart(ctx context.Context, id types.VMID, to vmstream.Streams) error {
	m, err := ms.find(id)
	if err != nil {
		return err
	}
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	rec, r := m.current()
	if err := cmp.Or(m.thaw(ctx, r, &rec, resumedForMove), checkRuns(&rec, r)); err != nil {
		return err
	}
	if err := m.exportAll(ctx, &rec, filesOf(&rec, true), to.Files); err != nil {
		return err
	}
	sending, abort := context.WithCancel(ctx)
	context.AfterFunc(ctx, abort) // do not abort earlier after a success, because the last bytes are still in flight
	if err = r.side(&to).Send(sending, m.tools.passes()); err == nil {
		if err = m.update(func(r *record) { r.Moving, r.Status = true, status(types.VMPaused, movingReason) }); err == nil {
			return nil
		}
		_ = m.update(func(r *record) { *r = rec }) // the write above failed, so restore the record in memory
	}
	abort()
	defer m.setClock()
	return errors.Join(err, r.resume(ctx))
}

// Arrive receives a VM from Depart. The VM stays paused until Settle. The node must have its image. Errors: those of Import.
func (ms *Manager) Arrive(ctx context.Context, vm *types.VM, from vmstream.Streams) error {
	_, err := ms.admit(ctx, &types.VMCopy{VM: *vm, Moving: true}, from.Files, &from)
	return err
}

func checkRuns(rec *record, r *qemuProcess) error {
	switch {
	case rec.Moving:
		return errMoving(rec)
	case r == nil || rec.Ending != nil || rec.Status.State != types.VMRunning:
		return errdefs.Conflictf("VM %s is %s: only a running or stopped VM can be moved", rec.Name, rec.Status.State)
	}
	return nil
}

func errMoving(rec *record) error {
	return errdefs.Conflictf("VM %s is being moved to another node: try again in a moment", rec.Name)
}

func (t *Tools) passes() migrate.Passes { return migrate.PassesOf(t.major(), t.Accel != AccelKVM) }

func (r *qemuProcess) side(s *vmstream.Streams) migrate.Side {
	return migrate.Side{QEMU: r.client, Node: diskNode, Disk: s.Disk, Memory: s.Memory}
}

// resume resumes a guest that a move has paused, even if ctx is canceled.
func (r *qemuProcess) resume(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), qmpTimeout)
	defer cancel()
	defer r.requestStatus()
	return migrate.Resume(ctx, r.client)
}

// blankDisk gives an arriving VM a disk that reads as its image, for the source QEMU to fill. Snapshots arrive in the disk's file, which
// was copied while the guest wrote to it. Only the snapshots in it are consistent, because QEMU never changes their clusters. The caller
// holds opLock.
func (m *instance) blankDisk(ctx context.Context, rec record) error {
	if len(rec.Snapshots) == 0 {
		return m.createDisk(&rec)
	}
	f, err := os.OpenFile(filepath.Join(m.dir, diskFile), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(qcow2.Blank(f), f.Close()); err != nil {
		return err
	}
	spec := m.toolJail(m.tools.Image, "check", "-q", "-f", "qcow2", "-r", "all", m.diskInJail())
	rec.AgentToken = "" // the agent's files are created at start
	spec.Binds = m.binds(&rec)
	_, err = runTool(ctx, spec) // no timeout, because the duration depends on the disk's size
	return err
}
