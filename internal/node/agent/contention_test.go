package agent

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// contendedCPUs has let every guest wait for half of the time since start.
type contendedCPUs struct {
	engine.NoScheduler
	start time.Time
}

func (c contendedCPUs) Waited(types.SandboxID) time.Duration { return time.Since(c.start) / 2 }

func (contendedCPUs) Contention() float64 { return 0.5 }

func TestContentionIsReported(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cpu = contendedCPUs{start: time.Now()}
		n := m.boot()
		id := n.create()
		advanceClock(11 * time.Second)
		resp, err := n.Metrics(m.t.Context(), &agentv1.MetricsRequest{Id: string(id)})
		if s := resp.GetSamples(); err != nil || len(s) != 2 || s[0].GetCpuWaitedSeconds() != 2.5 || s[1].GetCpuWaitedSeconds() != 5 {
			m.t.Errorf("samples %v, %v; want waits of 2.5 s and 5 s", s, err)
		}
		if got := n.Load().GetContention(); got != 0.5 {
			m.t.Errorf("contention %v, want 0.5", got)
		}
	})
}
