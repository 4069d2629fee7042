package bench

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestCurvePointSeries(t *testing.T) {
	first := curvePoint{engine: "gvisor", workers: 2, trials: 20, passed: 20, took: 10 * time.Second, cpu: 20 * time.Second}
	for name, tc := range map[string]struct {
		point curvePoint
		want  map[string]float64
	}{
		"on the host": {
			curvePoint{passed: 40, took: 30 * time.Second, cpu: time.Minute, bystander: []float64{90, 10, 20}},
			map[string]float64{"passed": 40, "trials": 80, "CPU per trial": 1.5, "CPU per trial ratio": 1.5, "bystander": 20, "bystander maximum": 90},
		},
		"remote":     {curvePoint{passed: 40, took: time.Minute}, map[string]float64{"passed": 40, "trials": 40}},
		"all failed": {curvePoint{took: time.Minute, cpu: time.Minute}, map[string]float64{"passed": 0, "trials": 0}},
	} {
		tc.point.engine, tc.point.workers = "gvisor", 8
		got := map[string]float64{}
		for _, s := range tc.point.series(first) {
			got[s.Name[len("gvisor, 8 workers: "):]] = s.Percentile(50)
		}
		if diff := cmp.Diff(tc.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestSaturateIsNoDefaultTier(t *testing.T) {
	chosen, err := chooseTiers(nil)
	if err != nil || len(chosen) != len(Tiers())-1 || slices.ContainsFunc(chosen, func(t Tier) bool { return t.Name == saturateTier }) {
		t.Errorf("%v, %v", chosen, err)
	}
}

// The fake agents run no command, so the first trial fails.
func TestSaturateStopsIfTheWorkloadFails(t *testing.T) {
	cn := connect(t)
	chosen, _ := chooseTiers([]string{saturateTier})
	if report, err := Run(t.Context(), Config{Conn: cn, Template: "base", Workload: "true", Progress: t.Output()}, chosen); err == nil {
		t.Errorf("no error: %+v", report)
	}
	expectNothingLeft(t, cn)
}
