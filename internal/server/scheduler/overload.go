package scheduler

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// A node is overloaded if its busy sandboxes are slowdownRatio times as slow as another candidate's, or if its run queue is
	// overloadRatio times as long as another candidate's, and as its number of CPUs. A run queue is the less exact measure.
	slowdownRatio = 1.5
	overloadRatio = 3
	// That costs it overloadCost times the weight UsedCPU, which by default outweighs having the image and a warm sandbox.
	overloadCost = 4
	// arrivalHalfLife is about how long a new sandbox takes to start its work, and to show in the node's contention.
	arrivalHalfLife = 10 * time.Second
	// maxSlowdown is the slowdown at a contention of 1.
	maxSlowdown = 1000
)

// Arrivals is an exponentially decaying count of the sandboxes that have started on a node.
type Arrivals struct{ count Failures }

// Add returns the count after another sandbox.
func (a Arrivals) Add(now time.Time) Arrivals { return Arrivals{a.count.Failed(now, arrivalHalfLife)} }

// arriving returns the number of sandboxes per CPU that are too new to show in the node's measurements.
func (n *Node) arriving(now time.Time) float64 {
	return (n.Arrivals.count.Now(now, arrivalHalfLife) + float64(max(0, n.Creating))) / max(1, float64(n.HostMilliCPU)/1000)
}

// slowdown returns by what factor waiting prolongs the work of the node's busy sandboxes, or 0 if that is unknown. It is about their
// number per CPU.
func (n *Node) slowdown() float64 {
	if n.Contention == nil {
		return 0
	}
	return 1 / max(1-*n.Contention, 1.0/maxSlowdown)
}

// penalizeOverload lowers the scores of overloaded candidates. Utilization alone ends at 100%.
//
// The other candidate's new sandboxes count as busy, so it gets only as much of a burst as closes the gap. Among nodes that report their
// contention, the run queue stands in for the slowdown of one that does not.
func (p *rules) penalizeOverload(fits []Verdict) {
	shortest, fastest := math.Inf(1), math.Inf(1)
	reported := slices.ContainsFunc(fits, func(v Verdict) bool { return v.Slowdown > 0 })
	for i := range fits {
		v := &fits[i]
		if v.RunQueue > 0 {
			shortest = min(shortest, max(1, v.RunQueue)+v.Arriving)
		}
		if slowdown := cmp.Or(v.Slowdown, v.RunQueue); reported && slowdown > 0 {
			fastest = min(fastest, max(1, slowdown)+v.Arriving)
		}
	}
	cost := overloadCost * p.Weights.UsedCPU / p.Weights.sum()
	for i := range fits {
		v := &fits[i]
		if cost > 0 && (v.RunQueue >= overloadRatio*shortest || cmp.Or(v.Slowdown, v.RunQueue) >= slowdownRatio*fastest) {
			v.Score, v.Overloaded = max(0, v.Score-cost), true
		}
	}
}
