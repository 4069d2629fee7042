package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
)

// freezeTimeout limits how long a guest's processes may take to stop.
const freezeTimeout = 30 * time.Second

func errNoMemory() error {
	return errdefs.Unsupportedf("the memory of a container cannot be saved or restored: save only its files, or use the gvisor engine")
}

// Freeze implements engine.Freezer.
func (e *Engine) Freeze(ctx context.Context, id types.SandboxID) error {
	if _, err := e.findRunning(id); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	if err := e.cgroups.Freeze(ctx, id); err != nil {
		return fmt.Errorf("freeze sandbox %s: %w", id, err)
	}
	return nil
}

// Thaw implements engine.Engine.
func (e *Engine) Thaw(_ context.Context, id types.SandboxID) error {
	if _, err := e.findRunning(id); err != nil {
		return err
	}
	if err := e.cgroups.Thaw(id); err != nil {
		return fmt.Errorf("thaw sandbox %s: %w", id, err)
	}
	return nil
}

// Save implements engine.Engine.
func (e *Engine) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	g, err := e.findRunning(id)
	if err != nil {
		return engine.Saved{}, err
	}
	if err := checkSave(&spec); err != nil {
		return engine.Saved{}, fmt.Errorf("save %s: %w", id, err)
	}
	saved, err := e.save(ctx, g, &spec)
	if err != nil || !spec.Hold {
		err = errors.Join(err, e.cgroups.Thaw(id))
	}
	if err != nil {
		return engine.Saved{}, fmt.Errorf("save %s: %w", id, classifyError(err))
	}
	return saved, nil
}

func checkSave(spec *engine.SaveSpec) error {
	switch {
	case spec.Kind == engine.SaveMemory || spec.Stream != nil:
		return errNoMemory()
	case spec.Kind != engine.SaveFiles && spec.Kind != engine.SaveLayer:
		return errdefs.Unsupportedf("a container cannot be saved as %.40q: the kind must be %q or %q", spec.Kind, engine.SaveFiles, engine.SaveLayer)
	}
	entries, err := os.ReadDir(spec.Dir)
	if errors.Is(err, os.ErrNotExist) || len(entries) > 0 {
		return errdefs.Invalidf("checkpoint directory %s must exist and be empty", spec.Dir)
	}
	return err
}

// save writes the checkpoint and leaves the guest frozen. It does not freeze the file system: unmounting a frozen one leaks its device.
func (e *Engine) save(ctx context.Context, g *guest, spec *engine.SaveSpec) (engine.Saved, error) {
	device := openDevice(g.rec.Device, e.diskPath(g.id))
	if device == nil {
		return engine.Saved{}, engine.NotRunning(g.id)
	}
	defer func() { _ = device.Close() }() // read-only
	top, err := openTop(device)
	if err != nil {
		return engine.Saved{}, err
	}
	defer func() { _ = top.Close() }() // read-only
	if spec.Kind == engine.SaveFiles {
		_ = unix.Syncfs(int(top.Fd())) // it only shortens the freeze
	}
	if err := e.Freeze(ctx, g.id); err != nil {
		return engine.Saved{}, err
	}
	if spec.Kind == engine.SaveLayer {
		return writeLayer(ctx, filepath.Join(pathOf(top), upperDir), filepath.Join(spec.Dir, engine.LayerFile))
	}
	if err := unix.Syncfs(int(top.Fd())); err != nil {
		return engine.Saved{}, errors.Join(errdefs.Unavailablef("its files could not be flushed"), err)
	}
	disk, err := os.Open(e.diskPath(g.id))
	if err != nil {
		return engine.Saved{}, err
	}
	defer func() { _ = disk.Close() }() // read-only
	return writeCheckpoint(disk, spec.Dir)
}

// openTop mounts a disk, and opens its top directory. Closing that unmounts it.
func openTop(device *os.File) (*os.File, error) {
	mount, err := mountDisk(device)
	if err != nil {
		return nil, err
	}
	defer func() { _ = mount.Close() }() // the directory keeps it mounted
	return os.Open(pathOf(mount))
}

// Salvage implements engine.Salvager.
func (e *Engine) Salvage(ctx context.Context, id types.SandboxID, dir string) (engine.Saved, error) {
	g, err := e.guests.Find(id) // a power failure may have destroyed the record
	switch {
	case errors.Is(err, errdefs.ErrInvalid):
		return engine.Saved{}, err
	case err == nil && g.running():
		return engine.Saved{}, errdefs.Conflictf("sandbox %s is still running", id)
	}
	disk, err := os.OpenFile(e.diskPath(id), os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) {
		return engine.Saved{}, errdefs.NotFoundf("sandbox %s has left no files on this node", id)
	}
	if err != nil {
		return engine.Saved{}, fmt.Errorf("salvage %s: %w", id, err)
	}
	if err := replayJournal(ctx, disk); err != nil {
		return engine.Saved{}, fmt.Errorf("salvage %s: %w", id, err)
	}
	var saved engine.Saved
	if disk, err = os.Open(e.diskPath(id)); err == nil {
		defer func() { _ = disk.Close() }() // read-only
		if err = lockDisk(ctx, disk); err == nil {
			saved, err = writeCheckpoint(disk, dir)
		}
	}
	if err != nil {
		return engine.Saved{}, fmt.Errorf("salvage %s: %w", id, classifyError(err))
	}
	return saved, nil
}

// replayJournal mounts a disk once, which also shows that a guest can start from it. It closes the file.
func replayJournal(ctx context.Context, disk *os.File) error {
	device, err := attachDisk(ctx, disk)
	_ = disk.Close() // the device keeps it open
	if err != nil {
		return err
	}
	defer func() { _ = device.Close() }() // read-only
	top, err := openTop(device)
	if err != nil {
		return err
	}
	return top.Close()
}

// writeCheckpoint saves a disk that nothing writes to.
func writeCheckpoint(disk *os.File, dir string) (engine.Saved, error) {
	saved, err := guestdisk.Save(disk, filepath.Join(dir, diskFile))
	if err != nil {
		return saved, err
	}
	written, err := writeManifest(dir)
	saved.Bytes += written
	return saved, err
}

// classifyError turns a full disk into ErrUnavailable.
func classifyError(err error) error {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("%w: the node's disk is full: %w", errdefs.ErrUnavailable, err)
	}
	return err
}
