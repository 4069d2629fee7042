package container

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Stop implements engine.Engine.
func (e *Engine) Stop(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if errors.Is(err, errdefs.ErrInvalid) {
		return err
	}
	if _, err := os.Stat(e.guests.Dir(id)); g == nil && errors.Is(err, os.ErrNotExist) {
		return nil // a cgroup of that name belongs to another engine
	}
	if err := e.destroy(ctx, id, g); err != nil {
		return fmt.Errorf("stop %s: %w", id, err)
	}
	e.guests.Remove(id, g)
	return nil
}

// destroy removes whatever exists of a guest. g is nil if the guest has no record. The runtime directory goes last, because List finds
// guests by it.
func (e *Engine) destroy(ctx context.Context, id types.SandboxID, g *guest) error {
	if g != nil && g.running() {
		g.stopped.Store(true)
	}
	if err := e.cgroups.Remove(ctx, id); err != nil {
		return err
	}
	if g != nil && g.proc != nil {
		select {
		case <-g.exited:
		case <-ctx.Done():
			return fmt.Errorf("wait for process %d: %w", g.rec.PID, ctx.Err())
		}
	}
	if disk, err := os.Open(e.diskPath(id)); err == nil {
		defer func() { _ = disk.Close() }()         // read-only
		if err := lockDisk(ctx, disk); err != nil { // its space is free only once the kernel has unmounted it
			return err
		}
	}
	if err := engine.RemoveGuestDir(e.guests.Dir(id)); err != nil {
		return err
	}
	e.cpus.release(id)
	if g != nil {
		e.ranges.release(g.rec.IDs)
	}
	return nil
}
