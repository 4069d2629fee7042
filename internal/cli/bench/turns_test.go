package bench

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestCompareTurns(t *testing.T) {
	empty, full := &turnTimes{pause: []float64{10, 90, 20}, memory: []float64{9}}, &turnTimes{pause: []float64{30}, memory: []float64{11}}
	got := map[string]float64{}
	for _, s := range compareTurns("project", empty, full) {
		got[s.Name] = s.Percentile(50)
	}
	want := map[string]float64{
		"project: later pause": 30, "project: later pause / empty": 1.5, "project: memory per fork (PSS)": 11, "project: memory per fork (PSS) - empty": 2,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
