package qemu

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
)

var _ engine.Freezer = (*Engine)(nil)

// Freeze implements engine.Freezer.
func (e *Engine) Freeze(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	if err := control(ctx, g.dir, func(c *qmp.Client) error { return pauseVM(ctx, c) }); err != nil {
		return fmt.Errorf("freeze sandbox %s: %w", id, err)
	}
	return nil
}

// Footprint implements engine.Meter.
func (e *Engine) Footprint(id types.SandboxID) (engine.Footprint, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Footprint{}, err
	}
	s, err := e.Stats(context.Background(), id)
	return engine.Footprint{MemoryBytes: s.MemoryBytes, DiskBytes: s.DiskBytes, WrittenBytes: engine.WrittenBytes(g.rec.PID)}, err
}
