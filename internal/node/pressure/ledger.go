package pressure

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// Projects are charged for what they take while less than chargedFloors times the floor is free.
	chargedFloors = 2
	// A project may use the reserve while projectShare times its charge stays free. One part in keptShare of the reserve is for no project.
	projectShare, keptShare = 2, 4
)

// Nobody owns the work whose project is unknown. It never gets any of the reserve.
const Nobody types.Project = "(nobody)"

// Holding is a sample of what a project has of a resource, in bytes.
type Holding struct {
	// Bytes is the size of its guests and checkpoints. It may count shared blocks several times.
	Bytes int64
	// Written is what its guests have written since the last sample. Unmeasured is the part that may have gone to volumes.
	Written, Unmeasured int64
}

// Ledger knows which projects have used up a resource, and admits the node's work for them. It is safe for concurrent use.
type Ledger struct {
	level  func() Level
	refuse func(Refusal) error

	mu sync.Mutex
	// balances has every project that the node has served.
	balances map[types.Project]*balance
	// top is the free amount from which losses are charged.
	top int64
	// above and below are the reservations that were admitted above the floor, and from the reserve.
	above, below int64
}

type balance struct {
	// held is the last Holding.Bytes. grown is the net growth by the project's own figures, and charged the part that the host has really lost.
	held, grown, charged int64
	// reserved is in open claims. Since the last sample, claims have used some bytes, and ended with others still reserved.
	reserved, used, ended int64
	// added is what the current sample adds to charged.
	added int64
}

func (b *balance) total() int64 { return b.charged + b.reserved + b.used + b.ended }

// NewLedger returns a ledger that reads a resource with level, and words its errors with refuse.
func NewLedger(level func() Level, refuse func(Refusal) error) *Ledger {
	return &Ledger{level: level, refuse: refuse, balances: map[types.Project]*balance{}}
}

// balanceOf requires mu.
func (g *Ledger) balanceOf(p types.Project) *balance {
	b := g.balances[p]
	if b == nil {
		b = &balance{}
	}
	if p != Nobody {
		g.balances[p] = b
	}
	return b
}

// Observe charges the loss of free space to the projects that have grown, and credits those that have shrunk.
func (g *Ledger) Observe(all map[types.Project]Holding) {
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
		h := all[p]
		if b.grown = max(0, b.grown+h.Bytes-b.held+h.Unmeasured+b.used); lost == 0 {
			b.grown = 0
		}
		b.charged = min(b.charged, b.grown)
		b.added = min(max(0, h.Bytes-b.held, h.Written)+b.used, b.grown-b.charged)
		b.held, b.used, b.ended = h.Bytes, 0, 0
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

// Shared reports whether the node has served several projects.
func (g *Ledger) Shared() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.balances) > 1
}

// Charge returns the bytes that a project has taken near the floor or below it, and not returned.
func (g *Ledger) Charge(p types.Project) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.balanceOf(p).charged
}

// mayUseReserve reports whether a project may take bytes from the reserve. It requires mu.
func (g *Ledger) mayUseReserve(p types.Project, l Level, bytes int64) bool {
	b, left := g.balanceOf(p), l.Free-bytes
	return p != Nobody && len(g.balances) > 1 && left >= l.Floor/keptShare && b.total()+bytes <= left/projectShare
}

// Spares reports whether there is a shortage that a project has not caused, so that it may continue in the reserve.
func (g *Ledger) Spares(p types.Project) bool {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	return !l.Recovered() && g.mayUseReserve(p, l, 0)
}

// Bars reports whether there is a shortage in which a project may not continue.
func (g *Ledger) Bars(p types.Project) bool {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	return !l.Recovered() && !g.mayUseReserve(p, l, 0)
}

// Barred returns the projects that Spares rejects. open is false if it rejects all.
func (g *Ledger) Barred() (names []string, open bool) {
	l := g.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	if l.Recovered() || l.Critical() || len(g.balances) == 0 {
		return nil, false
	}
	for p := range g.balances {
		if !g.mayUseReserve(p, l, 0) {
			names = append(names, p.String())
		}
	}
	slices.Sort(names)
	return names, true
}
