package cluster

import (
	"math"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

func TestInvalidContentionIsUnknown(t *testing.T) {
	for _, c := range []*float64{nil, new(-0.1), new(1.1), new(math.NaN())} {
		if got := loadFromWire(&agentv1.Load{Contention: c}, types.Resources{}).Contention; got != nil {
			t.Errorf("contention %v, want none", *got)
		}
	}
}

// The calm node's responses still report no contention, because its new sandboxes have not started their work.
func TestBurstIsSharedWithAContendedNode(t *testing.T) {
	f := newNodeTable(scheduler.Policy{}, nil, Limits{})
	f.routes = newRouteLog()
	size := types.Resources{MilliCPU: 1000, MemoryBytes: 1 << 20}
	loads := map[types.NodeID]*agentv1.Load{"contended": {Contention: new(0.75)}, "calm": {Contention: new(0.0)}}
	for id, load := range loads {
		n := types.Node{ID: id, Machine: types.Resources{MilliCPU: 2000}, Capacity: types.Resources{MilliCPU: 1 << 30, MemoryBytes: 1 << 40}}
		_, epoch := f.Register(n, nil, time.Now())
		if _, err := f.Heartbeat(id, epoch, load, false, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 20 {
		id := f.Place(scheduler.Request{Resources: size}, time.Now()).Candidates[0]
		if i < 3 && id != "calm" {
			t.Errorf("create %d went to the node %s", i, id)
		}
		loads[id].Sandboxes++
		f.Reserve(id, size, true).Release(loads[id])
	}
	if got := loads["contended"].GetSandboxes(); got < 5 {
		t.Errorf("the contended node got %d of 20 creates, want about half", got)
	}
}
