package fake

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Freeze implements engine.Freezer.
func (e *Engine) Freeze(_ context.Context, id types.SandboxID) error {
	h := e.host
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.guests[id]
	if g == nil || !g.running() {
		return engine.NotRunning(id)
	}
	g.setFrozen(true)
	return nil
}

// Footprint implements engine.Meter. SetUsage changes it.
func (e *Engine) Footprint(id types.SandboxID) (engine.Footprint, error) {
	s, err := e.Stats(context.Background(), id)
	return engine.Footprint{MemoryBytes: s.MemoryBytes, DiskBytes: s.DiskBytes}, err
}
