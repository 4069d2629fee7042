package vmm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// restoredBoot is the boot ID in the backup of a running VM, so that a restore counts as a restart of its host.
const restoredBoot = "restored"

// BackUp copies the directories of all VMs into dir. A running VM is paused during its copy, and its memory is left out.
func (ms *Manager) BackUp(ctx context.Context, dir string) error {
	if err := ms.Await(ctx); err != nil {
		return err
	}
	ms.mu.Lock()
	all := ms.all()
	ms.mu.Unlock()
	for _, m := range all {
		err := m.backUp(ctx, filepath.Join(dir, string(m.id)))
		if _, gone := ms.find(m.id); err != nil && gone == nil {
			return fmt.Errorf("copy VM %s: %w", m.id, err)
		}
	}
	return nil
}

func (m *instance) backUp(ctx context.Context, dir string) (err error) {
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	rec, r := m.current()
	if !rec.Created {
		return nil
	}
	files := filesOf(&rec, false)
	if r == nil && m.hasMemory() {
		files = append(files, memoryFile)
	}
	if r != nil && rec.Status.State == types.VMRunning {
		if r.agent.up.Load() {
			m.syncGuest(ctx)
		}
		defer func() { err = errors.Join(err, r.resume(ctx)); m.setClock() }()
		if err := r.client.Do(ctx, "stop", nil, nil); err != nil { // flushes the disk
			return err
		}
	}
	if err := os.MkdirAll(dir, dirMode); err != nil {
		return err
	}
	for _, name := range files {
		if err := cloneFile(filepath.Join(m.dir, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	rec.Boot = restoredBoot
	return rec.write(dir)
}

// cloneFile copies a file with its owner and mode.
func cloneFile(from, to string) error {
	src, err := os.Open(from) //nolint:gosec // one of the VM's files
	if err != nil {
		return err
	}
	defer func() { _ = src.Close() }() // read-only
	var st syscall.Stat_t
	if err := syscall.Fstat(int(src.Fd()), &st); err != nil {
		return err
	}
	dst, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, fileMode) //nolint:gosec // likewise
	if err != nil {
		return err
	}
	_, err = sparse.Clone(dst, src)
	return errors.Join(err, dst.Chown(int(st.Uid), int(st.Gid)), dst.Chmod(os.FileMode(st.Mode).Perm()), dst.Close())
}
