package gvisor

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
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
	if err := e.freeze(ctx, g); err != nil {
		return fmt.Errorf("freeze sandbox %s: %w", id, err)
	}
	return nil
}

// Footprint implements engine.Freezer.
func (e *Engine) Footprint(id types.SandboxID) (engine.Footprint, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Footprint{}, err
	}
	return engine.Footprint{MemoryBytes: e.cgroups.Usage(id).MemoryBytes, DiskBytes: g.diskBytes(), WrittenBytes: engine.WrittenBytes(g.pid())}, nil
}

// AvailableMemory returns how many more bytes all guests and VMs together can use.
func (e *Engine) AvailableMemory() int64 { return e.cgroups.Available() }
