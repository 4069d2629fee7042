package utilization

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

func TestHistoryHasAnHourOfPhysicalUse(t *testing.T) {
	node := func(id types.NodeID, state types.NodeState, used float64) cluster.Node {
		return cluster.Node{Node: types.Node{ID: id, State: state, Machine: types.Resources{MilliCPU: 2000}, Capacity: types.Resources{MilliCPU: 400_000}}, UsedCPU: used}
	}
	h := New(func(time.Time) []cluster.Node {
		return []cluster.Node{node("a", types.NodeReady, 1), node("b", types.NodeCordoned, 0.25), node("c", types.NodeDown, 1)}
	})
	now := time.Unix(0, 0)
	for range 2 * retained {
		h.record(now)
		now = now.Add(interval)
	}
	for id, want := range map[types.NodeID][2]int64{"": {2500, 4000}, "b": {500, 2000}} {
		first := h.Of(id, now)[0]
		if got := [2]int64{first.Used.MilliCPU, first.Total.MilliCPU}; got != want || now.Sub(first.Time) != time.Hour {
			t.Errorf("node %q: %v from %v ago; want %v from an hour ago", id, got, now.Sub(first.Time), want)
		}
	}
}

func TestSumHasTheHighestContention(t *testing.T) {
	old, down := cluster.Node{}, cluster.Node{Node: types.Node{State: types.NodeDown}, Contention: new(0.9)}
	if got := Sum(time.Time{}, old, down).Contention; got != nil {
		t.Errorf("contention %v without a current report", *got)
	}
	if got := Sum(time.Time{}, cluster.Node{Contention: new(0.5)}, old, down, cluster.Node{Contention: new(0.1)}).Contention; got == nil || *got != 0.5 {
		t.Errorf("contention %v, want 0.5", got)
	}
}
