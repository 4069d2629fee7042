package agent

import (
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/node/reconcile"
)

// endedInstance is a stopped sandbox whose record only awaits deletion.
type endedInstance struct {
	*instance
	at time.Time
}

// observeSandboxes returns the sandboxes that the planner may have to act on. A busy node retains thousands of stopped sandboxes and plans
// several times per request, so of those it returns only the ones past their retention and the next one due.
func (rg *registry) observeSandboxes(at time.Time) []reconcile.SandboxState {
	rg.mu.RLock()
	current := slices.Collect(maps.Values(rg.current))
	rg.mu.RUnlock()
	out := make([]reconcile.SandboxState, 0, len(current)+1)
	for _, in := range current {
		if b := in.observe(rg.cfg.IdleCPUPercent); b.State.Ended() && !b.Recoverable && !b.Busy {
			rg.retire(endedInstance{in, b.EndedAt})
		} else {
			out = append(out, b)
		}
	}
	for _, in := range rg.pastUpTo(at.Add(-rg.cfg.Retention)) {
		out = append(out, in.observe(rg.cfg.IdleCPUPercent))
	}
	return out
}

// retire moves an instance from the current ones to the past ones.
func (rg *registry) retire(e endedInstance) {
	rg.mu.Lock()
	defer rg.mu.Unlock()
	if rg.current[e.id] != e.instance {
		return // it was deleted, or has returned from another node
	}
	delete(rg.current, e.id)
	i, _ := slices.BinarySearchFunc(rg.past, e.at, func(o endedInstance, at time.Time) int { return o.at.Compare(at) })
	rg.past = slices.Insert(rg.past, i, e)
}

// pastUpTo returns the instances that had stopped by the given time, and the first one that stopped later.
func (rg *registry) pastUpTo(at time.Time) (out []*instance) {
	rg.mu.Lock()
	defer rg.mu.Unlock()
	known := func(e endedInstance) bool { return rg.all[e.id] == e.instance }
	for len(rg.past) > 0 && !known(rg.past[0]) {
		rg.past[0], rg.past = endedInstance{}, rg.past[1:]
	}
	for _, e := range rg.past {
		if !known(e) {
			continue
		}
		if out = append(out, e.instance); e.at.After(at) {
			break
		}
	}
	return out
}
