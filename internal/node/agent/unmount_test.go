package agent

import (
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// TestUnmountHoldsAfterRecovery includes a disk that is too full for a new recovery point. The old one then provides only its files.
func TestUnmountHoldsAfterRecovery(t *testing.T) {
	for shortage, want := range map[string]string{"": "later/later", "full": "/saved"} {
		bubble(t, func(m *testHost) {
			var pressure atomic.Pointer[string]
			pressure.Store(new(""))
			m.cfg.VolumesDir, m.cfg.DiskPressure = filepath.Join(m.dir, "volumes"), func() string { return *pressure.Load() }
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
			pressure.Store(&shortage)
			for range 2 {
				_, err = n.UnmountVolume(t.Context(), &agentv1.UnmountVolumeRequest{Id: string(id), Path: "/data"})
				m.check(err)
			}
			n = n.cutPower()
			pressure.Store(new(""))
			_, err = n.resumeIt(id, asServer)
			m.check(err)
			if spec, _ := m.host.Spec(id); len(spec.Mounts)+len(n.sandbox(id).Volumes) > 0 || m.guestContents(id) != want {
				t.Errorf("got the mounts %+v and the contents %q; want none and %q", spec.Mounts, m.guestContents(id), want)
			}
			n.verify()
		})
	}
}
