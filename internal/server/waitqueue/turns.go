package waitqueue

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Small requests would take each bit of room before a large one fits. Once another project has passed it, a request therefore holds up
// the others for at most holdTime. If it still does not fit, its project cannot do so again for holdPause.
const (
	holdTime  = 30 * time.Second
	holdPause = 2 * time.Minute
)

// maxServerHold limits how long one of the server's own requests holds nodes without a break.
const maxServerHold = 10 * time.Minute

// Held has the nodes whose free room is collected for an earlier request of the round.
type Held map[types.NodeID]bool

// Hold lets room collect on nodes for one of the server's own requests, which has lacked it for a time. The request may never fit, so holds
// alternate with breaks of the same length. That length doubles from holdTime, in order to outlast the sandboxes in the way.
func (h Held) Hold(nodes []types.NodeID, waited time.Duration) {
	length := holdTime
	for ; waited >= 2*length && length < maxServerHold; length = min(2*length, maxServerHold) {
		waited -= 2 * length
	}
	if waited%(2*length) < length {
		for _, id := range nodes {
			h[id] = true
		}
	}
}

// Except returns a scheduling request's excluded nodes together with the held ones. It changes neither.
func (h Held) Except(own map[types.NodeID]bool) map[types.NodeID]bool {
	if len(h) == 0 {
		return own
	}
	all := map[types.NodeID]bool{}
	maps.Copy(all, own)
	maps.Copy(all, h)
	return all
}

// project is one project's part of the queue.
type project struct {
	places []*Place // oldest first
	// turn is higher for a project that was served more recently.
	turn int64
	// holder holds up other projects until holdUntil.
	holder    *Place
	holdUntil time.Time

	// The state of one round: the next place to try, why lanes are blocked, and the nodes that its requests hold.
	next    int
	blocked map[Lane]Result
	held    Held
}

// round is one pass over the queue.
type round struct {
	now time.Time
	// first has the first request that lacked capacity, and held is set while that holds up the others. Both are by Lane.Nodes.
	first map[string]*Place
	held  map[string]bool
	nodes Held
	// rank is the one that is being served.
	rank Rank
}

// admit admits the requests that fit, the highest rank first. It requires mu.
func (q *Queue) admit(now time.Time) {
	for _, p := range q.projects {
		p.blocked, p.held = map[Lane]Result{}, Held{}
	}
	r := round{now: now, first: map[string]*Place{}, held: map[string]bool{}, nodes: Held{}}
	for r.rank = Interrupted; r.rank >= Create; r.rank-- {
		q.admitRank(&r)
	}
}

// admitRank admits one request of each project in turn, until none fits. It requires mu.
func (q *Queue) admitRank(r *round) {
	order := slices.SortedFunc(maps.Values(q.projects), func(a, b *project) int { return cmp.Compare(a.turn, b.turn) })
	for _, p := range order {
		p.next = 0
	}
	for ; len(order) > 0; order = order[1:] {
		p := order[0]
		w := r.nextOf(p)
		if w == nil {
			continue
		}
		if passed := r.first[w.request.Lane.Nodes]; passed != nil && w.lacks == NoCapacity {
			q.projects[passed.request.Project].hold(passed, r.now)
		}
		if p.holder == w {
			p.holder, p.holdUntil = nil, time.Time{}
		}
		w.waiting, w.notBefore = false, r.now.Add(retryInterval)
		w.done <- struct{}{}
		q.turns++
		p.turn, order = q.turns, append(order, p)
	}
}

func (p *project) hold(w *Place, now time.Time) {
	if now.Sub(p.holdUntil) >= holdPause {
		p.holder, p.holdUntil = w, now.Add(holdTime)
	}
}

// nextOf returns the project's next request whose Try returns Done, or nil.
func (r *round) nextOf(p *project) *Place {
	for ; p.next < len(p.places); p.next++ {
		w := p.places[p.next]
		if !w.waiting || w.request.Rank != r.rank {
			continue
		}
		result := r.try(p, w)
		if result == Done {
			return w
		}
		if w.lacks = result; result != NoNode && !w.request.isServers() {
			p.blocked[w.request.Lane] = result
		}
	}
	return nil
}

// try calls a request's Try, unless it has to wait for another.
func (r *round) try(p *project, w *Place) Result {
	if w.request.Obsolete != nil && w.request.Obsolete() {
		return Done
	}
	if w.request.isServers() {
		return w.request.Try(r.nodes)
	}
	lane := w.request.Lane
	if why := p.blocked[lane]; why != Done {
		return why
	}
	if r.held[lane.Nodes] {
		return NoCapacity
	}
	if r.now.Before(w.notBefore) {
		return cmp.Or(w.lacks, NoCapacity)
	}
	result := w.request.Try(r.nodes.Except(p.held))
	if result == NoNode { // such requests do not block each other, so each round would try them all
		w.notBefore = r.now.Add(retryInterval)
	}
	if result == NoCapacity {
		if node := w.request.Holds; node != "" {
			p.held[node] = true
		}
		r.held[lane.Nodes] = p.holder == w && r.now.Before(p.holdUntil)
		r.first[lane.Nodes] = cmp.Or(r.first[lane.Nodes], w)
	}
	return result
}
