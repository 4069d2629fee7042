package pressure

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Projects are charged for what they take while less than chargedFloors times the floor is free.
const chargedFloors = 2

// UnknownProject is charged for work that names no project. It may never use the reserve.
const UnknownProject types.Project = "(unknown)"

// ParseProject returns the project that a request names, or UnknownProject. Servers before 0.5 name none.
func ParseProject(name string) types.Project {
	if name == "" {
		return UnknownProject
	}
	return types.ParseProject(name)
}

// ProjectUsage is a sample of one project's use of a resource, in bytes.
type ProjectUsage struct {
	// Bytes is the size of its guests and checkpoints. It may count shared blocks several times.
	Bytes int64
	// Written is what its guests have written since the last sample. Unmeasured is the part that may have gone to volumes.
	Written, Unmeasured int64
}

// Ledger records how much of a resource each project has taken near the floor, and the reservations of the open claims.
type Ledger struct {
	level func() Level
	// reject returns the error for a rejected claim. detail has the figures.
	reject func(detail string) error
	// sharedNode reports whether the node has served several projects.
	sharedNode func() bool

	mu sync.Mutex
	// balances has every project that has used the resource.
	balances map[types.Project]*balance
	// top is the free amount from which losses are charged.
	top int64
	// aboveFloor and inReserve are the sums of the reservations, by where they were admitted.
	aboveFloor, inReserve int64
}

// balance is one project's entry in a Ledger, in bytes.
type balance struct {
	// size is the last ProjectUsage.Bytes. grown is the net growth by those figures, and charged the part that the host has really lost.
	size, grown, charged int64
	// reserved is in open claims. Since the last sample, claims have used some bytes, and were released with others still reserved.
	reserved, used, released int64
	// added is what the current sample adds to charged.
	added int64
}

func newLedger(level func() Level, reject func(detail string) error) *Ledger {
	g := &Ledger{level: level, reject: reject, balances: map[types.Project]*balance{}}
	g.sharedNode = g.Shared
	return g
}

// balanceOf returns a project's balance, and adds it if necessary. It requires mu.
func (g *Ledger) balanceOf(p types.Project) *balance {
	b := g.balances[p]
	if b == nil {
		b = &balance{}
	}
	if p != UnknownProject {
		g.balances[p] = b
	}
	return b
}

// Observe charges the loss of free space to the projects that have grown, and credits those that have shrunk.
func (g *Ledger) Observe(all map[types.Project]ProjectUsage) {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	for p := range all {
		g.balanceOf(p)
	}
	g.top = min(max(g.top, l.Free), chargedFloors*l.Floor)
	lost := max(0, g.top-l.Free)
	var charged, added int64
	for p, b := range g.balances {
		u := all[p]
		if b.grown = max(0, b.grown+u.Bytes-b.size+u.Unmeasured+b.used); lost == 0 {
			b.grown = 0
		}
		b.charged = min(b.charged, b.grown)
		b.added = min(max(0, u.Bytes-b.size, u.Written)+b.used, b.grown-b.charged)
		b.size, b.used, b.released = u.Bytes, 0, 0
		charged, added = charged+b.charged, added+b.added
	}
	share := min(1, float64(max(0, lost-charged))/float64(max(1, added)))
	for _, b := range g.balances {
		b.charged += int64(share * float64(b.added))
	}
	if charged > lost {
		g.credit(charged - lost)
	}
}

// credit distributes freed bytes whose owner is unknown, such as files of volumes. The smallest charges come first, so that a project that
// cleans up after itself never inherits another's charge. It requires mu.
func (g *Ledger) credit(bytes int64) {
	for _, b := range slices.SortedFunc(maps.Values(g.balances), func(x, y *balance) int { return cmp.Compare(x.charged, y.charged) }) {
		n := min(bytes, b.charged)
		b.charged, bytes = b.charged-n, bytes-n
	}
}

// Shared reports whether several projects have used the resource.
func (g *Ledger) Shared() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.balances) > 1
}

// Charged returns the bytes that a project has taken near the floor or below it, and not returned.
func (g *Ledger) Charged(p types.Project) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.balanceOf(p).charged
}

// stateOf returns what decide needs to know about a project, except sharedNode. It requires mu.
func (g *Ledger) stateOf(p types.Project) projectState {
	b := g.balances[p]
	if b == nil {
		return projectState{hasNeighbors: len(g.balances) > 0}
	}
	return projectState{hasNeighbors: len(g.balances) > 1, balance: b.charged + b.reserved + b.used + b.released}
}

// decideStart decides whether a project may start work of unknown size.
func (g *Ledger) decideStart(r Request) verdict {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	r.Operation = start
	v := decide(r, 0, l, g.stateOf(r.Project))
	if v != exempt {
		g.balanceOf(r.Project)
	}
	return v
}

// MayUseReserve reports whether there is a shortage that a project has not caused, so that its guests may continue in the reserve.
func (g *Ledger) MayUseReserve(p types.Project) bool {
	return g.decideStart(Request{Project: p}) == fromReserve
}

// BlockedProjects returns the projects that may not use the reserve in the current shortage. reserveOpen is false if no project may use it.
func (g *Ledger) BlockedProjects() (names []string, reserveOpen bool) {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	if l.Recovered() || l.Critical() || len(g.balances) == 0 {
		return nil, false
	}
	for p := range g.balances {
		if decide(Request{Operation: start, Project: p}, 0, l, g.stateOf(p)) == rejected {
			names = append(names, p.String())
		}
	}
	slices.Sort(names)
	return names, true
}
