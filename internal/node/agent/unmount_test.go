package agent

import (
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// TestUnmountHoldsAfterRecovery includes a disk that is too full for a new recovery point. The old one then provides only its files.
func TestUnmountHoldsAfterRecovery(t *testing.T) {
	for full, want := range map[bool]string{false: "later/later", true: "/saved"} {
		bubble(t, func(m *testHost) {
			m.cfg.VolumesDir, m.disk.reserve = filepath.Join(m.dir, "volumes"), 2<<30
			m.engine = func(inner engine.Engine) engine.Engine {
				return struct {
					*extractingEngine
					engine.Unmounter
				}{&extractingEngine{Engine: inner}, inner.(engine.Unmounter)} //nolint:errcheck // the fake engine is one
			}
			t, n, volume := m.t, m.boot(), string(types.NewVolumeID())
			_, err := n.PutVolume(t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: volume}})
			m.check(err)
			id := n.create(func(r *agentv1.CreateRequest) {
				r.AutoPause, r.Volumes = true, []*agentv1.VolumeMount{{VolumeId: volume, Name: "data", Path: "/data", Shared: true}}
			})
			n.cycle(id)
			m.disk.setFull(full)
			for range 2 {
				_, err = n.UnmountVolume(t.Context(), &agentv1.UnmountVolumeRequest{Id: string(id), Path: "/data"})
				m.check(err)
			}
			n = n.cutPower()
			m.disk.setFull(false)
			_, err = n.resumeIt(id, asServer)
			m.check(err)
			if spec, _ := m.host.Spec(id); len(spec.Mounts)+len(n.sandbox(id).Volumes) > 0 || m.guestContents(id) != want {
				t.Errorf("got the mounts %+v and the contents %q; want none and %q", spec.Mounts, m.guestContents(id), want)
			}
			n.verify()
		})
	}
}
