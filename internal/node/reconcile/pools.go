package reconcile

import (
	"cmp"
	"math"
	"slices"

	"github.com/cloister-dev/cloister/internal/node/warmpool"
)

// fewPools is the number of pools up to which a single request fills one. With more, most templates are probably used once.
const fewPools = 8

// target is how many warm sandboxes a pool should have.
func (p *planner) target(l *warmpool.PoolState) int {
	s := p.state
	if s.Pressure || s.DiskFull || s.Cordoned || l.Stale || !l.Use.Last.Add(s.WarmKeep).After(p.now) {
		return 0
	}
	use := int(math.Ceil(l.Use.At(p.now)))
	if l.Custom {
		return max(0, min(s.WarmMax, use-1))
	}
	return max(s.WarmMin, min(s.WarmMax, use))
}

func (p *planner) pools() {
	if len(p.state.Pools) == 0 {
		return
	}
	p.due(p.now.Add(PressureInterval))
	// The most recently used pool goes first.
	order := slices.SortedFunc(slices.Values(p.state.Pools), func(x, y warmpool.PoolState) int {
		return cmp.Or(y.Use.Last.Compare(x.Use.Last), cmp.Compare(x.Key.Digest, y.Key.Digest))
	})
	room, filling := p.state.Free, p.state.Filling
	targets, unused := p.shareBudget(order)
	room.MemoryBytes = min(room.MemoryBytes, unused)
	for i, target := range targets {
		l := &order[i]
		p.shrink(l, target)
		if len(l.Ready)+l.Filling == 0 && p.target(l) == 0 && !p.remembered(l) {
			p.actions = append(p.actions, Action{Kind: ActionClosePool, Pool: l.Key})
			continue
		}
		for n := len(l.Ready) + l.Filling; n < target && p.mayFill(l, filling, target) && l.Key.Size.Fits(room); n++ {
			p.actions = append(p.actions, Action{Kind: ActionFill, Pool: l.Key})
			room = room.Sub(l.Key.Size)
			filling++
		}
	}
}

// remembered reports whether an empty pool is retained to track demand for its custom size.
func (p *planner) remembered(l *warmpool.PoolState) bool {
	return l.Custom && !l.Stale && l.Use.At(p.now) > 0.25
}

// shrink evicts a pool's surplus: immediately if its target is zero, and otherwise once it is idle.
func (p *planner) shrink(l *warmpool.PoolState, target int) {
	surplus := len(l.Ready) - target
	if surplus <= 0 || target > 0 && !p.due(l.Use.Last.Add(p.state.WarmIdle)) {
		return
	}
	for _, id := range l.Ready[:surplus] {
		p.do(ActionEvict, id)
	}
}

func (p *planner) mayFill(l *warmpool.PoolState, filling, target int) bool {
	switch {
	case p.state.Waiting > 0, filling >= p.state.MaxFilling:
		return false // the loop wakes up when a start finishes
	case !p.due(l.RetryAt):
		return false
	case 2*len(l.Ready) >= target && !p.due(l.Use.Last.Add(fillQuiet)):
		return false
	}
	return true
}

// speculative reports whether a pool has too little demand to be filled.
func (p *planner) speculative(l *warmpool.PoolState) bool {
	return len(p.state.Pools) > fewPools && l.Use.Weight <= 1
}

// shareBudget returns the target of each pool within the budget, and the bytes of the budget that no warm sandbox uses. It deals out one
// sandbox at a time, so the largest pools give way first.
func (p *planner) shareBudget(pools []warmpool.PoolState) (targets []int, unused int64) {
	left := p.state.WarmBudget
	if left == 0 || len(pools) == 1 {
		left = math.MaxInt64
	}
	wanted := make([]int, len(pools))
	targets, unused = make([]int, len(pools)), left
	for i := range pools {
		l := &pools[i]
		have := len(l.Ready) + l.Filling
		unused -= int64(have) * l.Key.Size.MemoryBytes
		if wanted[i] = p.target(l); p.speculative(l) {
			wanted[i] = min(wanted[i], have)
		}
	}
	for range slices.Max(wanted) {
		for i := range pools {
			if size := pools[i].Key.Size.MemoryBytes; targets[i] < wanted[i] && size <= left {
				targets[i]++
				left -= size
			}
		}
	}
	return targets, unused
}
