package vmm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// memoryFile has the memory of a VM that was stopped for a move. The next start restores it and deletes the file. A VM that has the file
// has no QEMU process, or a paused one that is about to be stopped.
const memoryFile = "memory"

// unfinished is the suffix of that file while it is being written.
const unfinished = ".new"

// memoryTimeout limits writing or reading it.
const memoryTimeout = 10 * time.Minute

// maxMemoryFile returns the size limit of the file, including device state.
func maxMemoryFile(bytes int64) int64 { return bytes + bytes/4 + 256<<20 }

func (m *instance) memoryPath() string { return filepath.Join(m.dir, memoryFile) }

// hasMemory reports whether the next start restores saved memory.
func (m *instance) hasMemory() bool {
	_, err := os.Stat(m.memoryPath())
	return err == nil
}

// restoresMemory reports whether the next QEMU restores a guest, from a file or from another node. The caller holds opLock.
func (m *instance) restoresMemory() bool { return m.arriving != nil || m.hasMemory() }

// hibernate saves a VM's memory and stops it. On failure the VM keeps running. The caller holds opLock.
func (m *instance) hibernate(ctx context.Context, r *qemuProcess, rec *record) error {
	if err := cmp.Or(m.thaw(ctx, r, rec, resumedForMove), checkRuns(rec, r)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	if err := m.writeMemory(ctx, r, rec); err != nil {
		_ = os.Remove(m.memoryPath()) // it may not exist
		back, cancel := context.WithTimeout(context.WithoutCancel(ctx), qmpTimeout)
		defer cancel()
		return errors.Join(fmt.Errorf("save the memory of VM %s, which is still running: %w", rec.Name, err), r.client.Do(back, "cont", nil, nil))
	}
	r.exitReason.Store(&offMoved)
	r.quit(ctx)
	return m.reap(ctx, r)
}

func (m *instance) writeMemory(ctx context.Context, r *qemuProcess, rec *record) error {
	if err := r.client.Do(ctx, "stop", nil, nil); err != nil {
		return err
	}
	defer m.prioritize(engine.GuestStopped)()
	f, err := os.OpenFile(m.memoryPath()+unfinished, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, fileMode)
	if err != nil {
		return err
	}
	if err := errors.Join(r.client.SaveMemory(ctx, f, maxMemoryFile(rec.MemoryBytes)), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return durable.Move(f.Name(), m.memoryPath())
}

// loadMemory loads the VM's memory into a waiting QEMU. It then deletes the file, because the disk is about to diverge from it.
func (m *instance) loadMemory(ctx context.Context, r *qemuProcess) error {
	if m.arriving != nil {
		return r.side(m.arriving).Receive(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	f, err := os.Open(m.memoryPath())
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened for reading
	err = r.client.LoadMemory(ctx, f)
	if errors.Is(err, qmp.ErrTransfer) {
		err = fmt.Errorf("this node's QEMU or CPU cannot restore the VM's memory, so the VM has to boot again: %w", err)
	} else if err != nil {
		return err
	}
	return errors.Join(err, os.Remove(f.Name()))
}

// resumeAfterMove resumes a VM after a completed or canceled move. The caller holds opLock.
func (m *instance) resumeAfterMove(ctx context.Context, r *qemuProcess) error {
	defer m.setClock()
	if r == nil {
		return m.start(ctx)
	}
	return r.resume(ctx)
}

// cancelHibernate resumes a QEMU that an earlier process was about to stop, and deletes its saved memory, which becomes stale. The caller holds
// opLock.
func (m *instance) cancelHibernate(ctx context.Context, r *qemuProcess) error {
	if !m.hasMemory() {
		return nil
	}
	if err := os.Remove(m.memoryPath()); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return r.client.Do(ctx, "cont", nil, nil)
}
