package agent

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func (n *node) doubleMemory(m *testHost, id types.SandboxID) error {
	size := n.sandbox(id).Resources
	size.MemoryBytes *= 2
	_, err := n.Resize(m.t.Context(), &agentv1.ResizeRequest{Id: string(id), Resources: wire.ResourcesToWire(size)})
	return err
}

func TestFailedResizeRestoresTheSize(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		before := n.sandbox(id)
		m.host.OnStart(func(spec engine.Spec) (none *engine.Exit, err error) {
			if spec.Limits != before.Resources {
				err = errdefs.Invalidf("not this size")
			}
			return none, err
		})
		if err := n.doubleMemory(m, id); err == nil || !strings.Contains(err.Error(), "not this size") {
			m.t.Errorf("got %v, want the engine's error", err)
		}
		if b := n.sandbox(id); b.State != types.StateRunning || b.Resources != before.Resources || b.EndAt.Before(before.EndAt) || m.guestContents(id) != "/disk" {
			m.t.Errorf("got %+v, want it running with its files as %+v", b, before)
		}
		n.verify()
	})
}

// TestPointBeforeAResize recovers from a replica that is older than a resize. Its memory fits only the old size.
func TestPointBeforeAResize(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		saved := n.recordOf(id)
		parcel, err := n.moveManifestOf(saved)
		m.check(err)
		m.check(n.doubleMemory(m, id))
		lost := n.sandbox(id)
		r, err := n.mover.fromRecoveryPoint(parcel, &agentv1.ReceiveRequest{Lost: wire.SandboxToWire(&lost), Generation: lost.Generation + 1})
		m.check(err)
		if r.Resources != saved.Resources || lost.Resources == saved.Resources {
			m.t.Errorf("recovered with %+v; it was saved with %+v and lost with %+v", r.Resources, saved.Resources, lost.Resources)
		}
		n.verify()
	})
}
