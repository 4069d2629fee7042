package agent

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// reflinking is an engine whose checkpoints share a MiB with the guest's disk.
type reflinking struct{ engine.Engine }

func (e reflinking) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	saved, err := e.Engine.Save(ctx, id, spec)
	saved.SharedBytes = mib
	return saved, err
}

// Quotas use this size. The blocks are the checkpoint's alone once the guest overwrites them or stops.
func TestCheckpointSizeIncludesReflinks(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		synctest.Wait()
		n.guests.engine = reflinking{n.guests.engine}
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		if got, err := n.saves.Get("snap"); err != nil || got.Bytes < mib {
			m.t.Errorf("the checkpoint has %d bytes: %v", got.Bytes, err)
		}
	})
}
