package nodes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestUnmetDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, registry := servertest.NewRunningCluster(t), prometheus.NewRegistry()
		registry.MustRegister(c.Nodes.Collector())
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		want := func(when string, requests float64) {
			t.Helper()
			families, err := registry.Gather()
			got := map[string]float64{}
			for _, f := range families {
				got[f.GetName()] = f.GetMetric()[0].GetGauge().GetValue()
			}
			if err != nil || got["cloister_unmet_demand_requests"] != requests || got["cloister_unmet_demand_memory_bytes"] != requests*float64(box.Resources.MemoryBytes) {
				t.Errorf("%s: %v, %v; want %v requests", when, got, err, requests)
			}
		}
		want("at first", 0)
		if _, err := c.Nodes.PlanDrain(t.Context(), "aaaaaa", nodes.DrainRequest{}); err != nil {
			t.Fatal(err)
		}
		want("after a dry run", 0)
		if _, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); err == nil {
				t.Fatal("a cordoned node accepted a sandbox")
			}
		}
		servertest.Advance(t, c, 30*time.Second, c.Node)
		want("after two creates and the retries of one move", 3)
		servertest.Advance(t, c, time.Minute, c.Node)
		want("while only the drain continues", 1)
	})
}
