package hosts_test

import (
	"context"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkFailover measures the time from the failure of the leader to the next successful create on a standby.
func BenchmarkFailover(b *testing.B) {
	c := threeServers(b, harness.Shape{Nodes: 1})
	for _, fault := range []struct {
		name         string
		cause, clear func(*harness.Machine)
	}{
		{"killed", func(m *harness.Machine) { m.Signal(syscall.SIGKILL) }, func(m *harness.Machine) { m.Again() }},
		{"frozen", (*harness.Machine).Stop, (*harness.Machine).Cont},
	} {
		var took []time.Duration
		for range 5 {
			old := c.Leader()
			api, began := c.Others(old)[0].Client(), time.Now()
			fault.cause(old)
			box := persist(b, func(ctx context.Context) (client.Sandbox, error) {
				return api.CreateSandbox(ctx, client.CreateSandboxRequest{})
			})
			took = append(took, time.Since(began))
			if err := api.KillSandbox(b.Context(), box.ID); err != nil {
				b.Error(err)
			}
			fault.clear(old)
		}
		slices.Sort(took)
		b.ReportMetric(took[len(took)/2].Seconds(), fault.name+"-p50-s")
		b.ReportMetric(took[len(took)-1].Seconds(), fault.name+"-max-s")
	}
}
