package mux

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

var _ engine.Meter = (*Engines)(nil)

// Freeze implements engine.Freezer.
func (es *Engines) Freeze(ctx context.Context, id types.SandboxID) error {
	_, err := dispatch(es, func(e engine.Engine) (struct{}, error) {
		if with, ok := e.(engine.Freezer); ok {
			return struct{}{}, with.Freeze(ctx, id)
		}
		return struct{}{}, engine.NotRunning(id)
	})
	return err
}

// Footprint implements engine.Meter.
func (es *Engines) Footprint(id types.SandboxID) (engine.Footprint, error) {
	return dispatch(es, func(e engine.Engine) (engine.Footprint, error) {
		if with, ok := e.(engine.Meter); ok {
			return with.Footprint(id)
		}
		return engine.Footprint{}, engine.NotRunning(id)
	})
}
