package scheduler

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// busyNode has saturated CPUs, and room for any number of sandboxes.
func busyNode(id string, contention *float64, runQueue float64) Node {
	n := testNode(id, 0)
	n.Capacity = types.Resources{MilliCPU: 1 << 40, MemoryBytes: 1 << 60, DiskBytes: 1 << 60}
	n.HostMilliCPU, n.UsedCPU, n.Contention, n.RunQueue = 4000, 1, contention, runQueue
	return n
}

func TestSpreadPrefersTheLessContendedNode(t *testing.T) {
	for name, tc := range map[string]struct {
		warm, other Node
		// reason is that of the node with the warm sandbox, if it loses.
		reason string
	}{
		"contended":               {busyNode("warm", new(0.5), 2), busyNode("other", new(0.0), 1), "CPU contention of 50 %"},
		"slightly contended":      {busyNode("warm", new(0.2), 2), busyNode("other", new(0.0), 1), ""},
		"both, far apart":         {busyNode("warm", new(0.97), 30), busyNode("other", new(0.9), 30), "CPU contention of 97 %"},
		"both, alike":             {busyNode("warm", new(0.6), 3), busyNode("other", new(0.5), 2), ""},
		"at a standstill":         {busyNode("warm", new(1.0), 2), busyNode("other", new(0.9), 2), "CPU contention of 100 %"},
		"load outside sandboxes":  {busyNode("warm", new(0.0), 9), busyNode("other", new(0.0), 1), "load average of 9.0"},
		"an idle node of 0.5":     {busyNode("warm", new(0.5), 2), busyNode("other", nil, 0.1), "CPU contention of 50 %"},
		"a busy node of 0.5":      {busyNode("warm", new(0.75), 4), busyNode("other", nil, 4), ""},
		"a busier node of 0.5":    {busyNode("warm", nil, 4), busyNode("other", new(0.5), 2), "load average of 4.0"},
		"a node with no measures": {busyNode("warm", new(0.9), 10), busyNode("other", nil, 0), ""},
	} {
		tc.warm.Warm = 1
		d := Explain(Snapshot{Nodes: []Node{tc.warm, tc.other}}, small())
		if text := d.Explain(2); (d.Candidates[0] == "other") != (tc.reason != "") || !strings.Contains(text, tc.reason) {
			t.Errorf("%s: %s; want the reason %q", name, text, tc.reason)
		}
	}
}

// No node reports during the burst. The less contended node gets the first creates, but no more than its share of all.
func TestBurstDoesNotHerd(t *testing.T) {
	const burst = 200
	for seed := range uint64(200) {
		r, now := rand.New(rand.NewPCG(seed, 3)), time.Unix(0, 0)
		var nodes []Node
		for i := range 2 + r.IntN(4) {
			slowdown := float64(1 + r.IntN(8))
			nodes = append(nodes, busyNode(fmt.Sprint("n", i), new(1-1/slowdown), slowdown))
		}
		calmest := slices.MinFunc(nodes, func(a, b Node) int { return int(a.RunQueue - b.RunQueue) })
		ask := small()
		ask.Now, ask.Random = now, rand.NewPCG(seed, 4)
		for i := range burst {
			id := Place(Snapshot{Nodes: nodes}, ask).Candidates[0]
			n := &nodes[slices.IndexFunc(nodes, func(n Node) bool { return n.ID == id })]
			if i == 0 && n.RunQueue > slowdownRatio*calmest.RunQueue {
				t.Fatalf("seed %d: the first create went to a slowdown of %v, beside one of %v", seed, n.RunQueue, calmest.RunQueue)
			}
			n.Sandboxes, n.Allocated, n.Arrivals = n.Sandboxes+1, n.Allocated.Add(ask.Resources), n.Arrivals.Add(now)
		}
		for _, n := range nodes {
			if n.Sandboxes > burst/len(nodes)+1 {
				t.Fatalf("seed %d: %s got %d of %d creates for %d nodes", seed, n.ID, n.Sandboxes, burst, len(nodes))
			}
		}
	}
}

func TestArrivalsCountOnlyForAWhile(t *testing.T) {
	now := time.Unix(0, 0)
	nodes := []Node{busyNode("contended", new(0.75), 4), busyNode("calm", new(0.0), 1)}
	nodes[0].Warm = 1
	for range 40 {
		nodes[1].Arrivals = nodes[1].Arrivals.Add(now)
	}
	for after, want := range map[time.Duration]types.NodeID{0: "contended", time.Minute: "calm"} {
		ask := small()
		ask.Now = now.Add(after)
		if d := Explain(Snapshot{Nodes: nodes}, ask); d.Candidates[0] != want {
			t.Errorf("after %v: %s; want %s first", after, d.Explain(2), want)
		}
	}
}
