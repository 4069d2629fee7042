package fake

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Salvaging is an Engine that retains the files of a guest that has exited.
type Salvaging struct{ *Engine }

// Salvage implements engine.Salvager. The hook of Host.OnSave applies.
func (e Salvaging) Salvage(_ context.Context, id types.SandboxID, dir string) (engine.Saved, error) {
	h, spec := e.host, engine.SaveSpec{Dir: dir, Kind: engine.SaveFiles}
	h.mu.Lock()
	g, onSave := h.guests[id], h.onSave
	h.mu.Unlock()
	switch {
	case g == nil:
		return engine.Saved{}, engine.NotRunning(id)
	case g.running():
		return engine.Saved{}, errdefs.Conflictf("sandbox %s is running", id)
	}
	if onSave != nil {
		if err := onSave(id, spec); err != nil {
			return engine.Saved{}, err
		}
	}
	bytes, err := g.write(spec)
	return engine.Saved{Bytes: bytes}, err
}
