package gvisor

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

var _ engine.Meter = (*Engine)(nil)

// Footprint implements engine.Meter.
func (e *Engine) Footprint(id types.SandboxID) (engine.Footprint, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Footprint{}, err
	}
	return engine.Footprint{MemoryBytes: e.cgroups.Usage(id).MemoryBytes, DiskBytes: g.diskBytes(), WrittenBytes: engine.WrittenBytes(g.pid())}, nil
}

// AvailableMemory returns how many more bytes all guests and VMs together can use.
func (e *Engine) AvailableMemory() int64 { return e.cgroups.Available() }
