package vmm

import (
	"context"
	"errors"
	"os"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
)

// Flatten merges the disk of a stopped VM with its base image, and passes the qcow2 file to read. The file has no snapshots. The VM can start
// again once read is called. With asImage, the file is generalized. Errors: ErrNotFound, ErrConflict, ErrExhausted.
func (ms *Manager) Flatten(ctx context.Context, id types.VMID, asImage bool, read func(*os.File) error) (err error) {
	f, err := os.CreateTemp(ms.cfg.Dir, ".flat-")
	if err != nil {
		return err
	}
	format, copies := types.DiskQCOW2, int64(1)
	if asImage {
		format, copies = types.DiskRaw, 2
	}
	var held types.Resources
	written := func() {}
	defer func() {
		written()
		err = errors.Join(err, f.Close(), os.Remove(f.Name()), ms.cfg.Capacity.Adjust(context.WithoutCancel(ctx), types.Resources{}.Sub(held)))
	}()
	_, err = ms.withIdleDisk(ctx, id, func(m *instance, rec *record) error {
		if err := ms.cfg.Capacity.Allocate(ctx, "a copy of the disk of VM "+rec.Name, types.Resources{DiskBytes: copies * rec.DiskBytes}); err != nil {
			return err
		}
		held.DiskBytes = copies * rec.DiskBytes
		done, err := m.admitCopies(ctx, rec, copies)
		if err != nil {
			return err
		}
		written = sync.OnceFunc(done)
		return m.flattenTo(ctx, rec, f, format)
	})
	if err != nil {
		return err
	}
	send := func(f *os.File) error { written(); return read(f) }
	if asImage {
		return ms.generalize(ctx, f, send)
	}
	return send(f)
}

func (m *instance) flattenTo(ctx context.Context, rec *record, to *os.File, format types.DiskFormat) error {
	if err := to.Chown(jail.Nobody, jail.Nobody); err != nil {
		return err
	}
	spec := m.toolJail(m.tools.Image, "convert", "-q", "-f", "qcow2", "-O", string(format), m.diskInJail(), "/to")
	spec.Binds = append(m.binds(rec), jail.Bind{From: to.Name(), At: "/to", Writable: true})
	spec.MaxFileBytes = rec.DiskBytes + rec.DiskBytes/tablesPart + tablesMinBytes
	_, err := runTool(ctx, spec) // no timeout, because the duration depends on the disk's size
	return err
}
