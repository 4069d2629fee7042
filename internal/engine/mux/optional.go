package mux

import (
	"context"
	"errors"
	"net/netip"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// dispatchTo is dispatch for the engines that implement I. It returns ErrNotFound if none of them has the guest.
func dispatchTo[I, T any](es *Engines, id types.SandboxID, f func(I) (T, error)) (T, error) {
	return dispatch(es, func(e engine.Engine) (none T, err error) {
		if with, ok := e.(I); ok {
			return f(with)
		}
		return none, engine.NotRunning(id)
	})
}

// require calls f for the engine that has the guest. It returns ErrUnsupported, with the action, if that engine does not implement I.
func require[I any](ctx context.Context, es *Engines, id types.SandboxID, action string, f func(I) error) error {
	_, err := dispatchTo(es, id, func(e I) (struct{}, error) { return struct{}{}, f(e) })
	if !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	for name, e := range es.others {
		if _, ok := e.(I); ok {
			continue
		}
		if _, statsErr := e.Stats(ctx, id); statsErr == nil {
			return errdefs.Unsupportedf("sandbox %s has the engine %s, which cannot %s", id, name, action)
		}
	}
	return err
}

// Mount implements engine.Mounter.
func (es *Engines) Mount(ctx context.Context, id types.SandboxID, m engine.Mount) error {
	return require(ctx, es, id, "mount volumes", func(e engine.Mounter) error { return e.Mount(ctx, id, m) })
}

// Unmount implements engine.Unmounter.
func (es *Engines) Unmount(ctx context.Context, id types.SandboxID, path string) error {
	return require(ctx, es, id, "unmount volumes", func(e engine.Unmounter) error { return e.Unmount(ctx, id, path) })
}

// SetAddress implements engine.Addresser.
func (es *Engines) SetAddress(ctx context.Context, id types.SandboxID, address netip.Addr) error {
	return require(ctx, es, id, "change the address of a running guest", func(e engine.Addresser) error { return e.SetAddress(ctx, id, address) })
}

// PrepareHome implements engine.Chowner.
func (es *Engines) PrepareHome(ctx context.Context, id types.SandboxID, user string, paths []string) (owner engine.Owner, err error) {
	err = require(ctx, es, id, "change the owner of volumes", func(e engine.Chowner) (err error) {
		owner, err = e.PrepareHome(ctx, id, user, paths)
		return err
	})
	return owner, err
}

// ChownMount implements engine.Chowner.
func (es *Engines) ChownMount(ctx context.Context, id types.SandboxID, path string, to engine.Owner) error {
	return require(ctx, es, id, "change the owner of volumes", func(e engine.Chowner) error { return e.ChownMount(ctx, id, path, to) })
}

// Freeze implements engine.Freezer.
func (es *Engines) Freeze(ctx context.Context, id types.SandboxID) error {
	return require(ctx, es, id, "freeze it", func(e engine.Freezer) error { return e.Freeze(ctx, id) })
}

// Footprint implements engine.Meter.
func (es *Engines) Footprint(id types.SandboxID) (engine.Footprint, error) {
	return dispatchTo(es, id, func(e engine.Meter) (engine.Footprint, error) { return e.Footprint(id) })
}

// Salvage implements engine.Salvager. It returns ErrNotFound if the guest's engine retains no files.
func (es *Engines) Salvage(ctx context.Context, id types.SandboxID, dir string) (engine.Saved, error) {
	return dispatchTo(es, id, func(e engine.Salvager) (engine.Saved, error) { return e.Salvage(ctx, id, dir) })
}

// SaveBootSnapshot implements engine.BootSnapshotter. It does nothing if the guest's engine has no boot snapshots.
func (es *Engines) SaveBootSnapshot(ctx context.Context, id types.SandboxID) error {
	_, err := dispatchTo(es, id, func(e engine.BootSnapshotter) (struct{}, error) { return struct{}{}, e.SaveBootSnapshot(ctx, id) })
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	return err
}

// ReleaseLocks implements engine.LockHolder. It calls every engine that holds locks, because a checkpoint has no guest.
func (es *Engines) ReleaseLocks(ctx context.Context, checkpoint string) error {
	errs := []error{es.Main.ReleaseLocks(ctx, checkpoint)}
	for _, e := range es.others {
		if holder, ok := e.(engine.LockHolder); ok {
			errs = append(errs, holder.ReleaseLocks(ctx, checkpoint))
		}
	}
	return errors.Join(errs...)
}

// OpenFiles implements engine.Reopener for the checkpoints of the main engine.
func (es *Engines) OpenFiles(checkpoint string, m engine.Mount) ([]engine.OpenFile, error) {
	if e, ok := es.Main.(engine.Reopener); ok {
		return e.OpenFiles(checkpoint, m)
	}
	return nil, nil
}
