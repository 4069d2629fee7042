// Package pressure decides which projects and sandboxes cause a shortage of a node's disk space or memory.
//
// A Tracker charges each loss of free space below the floor to the sandboxes that grew in the meantime. A sandbox that is charged more than
// a sixteenth of what is left must stop. So a fast consumer stops early, its neighbors continue, and together they never take everything.
//
// A Ledger charges losses to projects, and admits the node's own work for them. The project that has used up the space stops at the floor.
// The others continue in the reserve below it.
//
// The package does no I/O and reads no clock. A Ledger's lock guards its balances and its claims.
package pressure

import (
	"cmp"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// allowanceShare is the fraction of the free space that one sandbox may take during a shortage.
	allowanceShare = 16
	// minAllowance spares the small writes with which a user frees space, in bytes.
	minAllowance = 4 << 20
	// minStep is the smallest change of the free space that is worth a sample, in bytes.
	minStep = 1 << 20
	// maxSampleAge limits the age of the usage that growth is measured from. With ampleFloors times the floor free, maxAmpleAge does.
	maxSampleAge = 5 * time.Second
	maxAmpleAge  = time.Minute
	ampleFloors  = 4

	// fastestBytes is the consumption per second and CPU that Interval allows for, on at least minCPUs.
	fastestBytes, minCPUs    = 2 << 30, 2
	minInterval, maxInterval = 20 * time.Millisecond, time.Second
)

// Level is the free amount of a resource and the floor below which it is short, in bytes. The zero Level is never short.
type Level struct{ Free, Floor int64 }

// Short reports whether less than the floor is free.
func (l Level) Short() bool { return l.Floor > 0 && l.Free < l.Floor }

// Critical reports whether only the part of the reserve is left that no project may use.
func (l Level) Critical() bool { return l.Free < l.Floor/keptShare }

// Recovered reports whether a shortage is over. The margin avoids flapping.
func (l Level) Recovered() bool { return l.Floor == 0 || l.Free >= l.Floor+l.Floor/10 }

// Fits reports whether bytes can be taken without coming near the floor.
func (l Level) Fits(bytes int64) bool { return l.Floor == 0 || l.Free-bytes >= 2*l.Floor }

// Interval returns when to read the level again: before the consumers on a host with cpus can reach the floor.
func (l Level) Interval(cpus int) time.Duration {
	if l.Floor == 0 {
		return maxInterval
	}
	rate := fastestBytes * float64(max(minCPUs, cpus))
	return max(minInterval, time.Duration(min(1, float64(l.Free-l.Floor)/rate)*float64(maxInterval)))
}

// MemoryFloor returns the floor for a node whose sandboxes may use budget bytes of memory. It exceeds 1 GiB only on a host that has the
// memory for that, and the CPUs to take it before the node reacts.
func MemoryFloor(budget int64, cpus int) int64 {
	large := min(budget/32, int64(cpus)*256<<20)
	return max(min(max(budget/16, 256<<20), budget/8, 1<<30), large)
}

// NoGuest is the Usage.Guest of a sandbox that does not run. It retains its charge.
const NoGuest = -1

// Usage is one sandbox's use of a resource.
type Usage struct {
	ID      types.SandboxID
	Project types.Project
	// Guest changes when the sandbox is restored, which resets its counters.
	Guest int
	Bytes int64
	// Written counts all bytes that it has written. Overwriting a reflinked block or filling a volume takes space without changing Bytes.
	Written int64
}

// Tracker follows one resource. The zero value is ready for use.
type Tracker struct {
	// ByProject makes the sandboxes of a project share one allowance.
	ByProject bool

	at       time.Time
	level    Level
	accounts map[types.SandboxID]account
}

type account struct {
	Usage

	grown, charged int64
	// active means that this sample has charged it, or that it has returned with a charge.
	active bool
}

// Due reports whether Observe needs a new sample of the sandboxes.
func (t *Tracker) Due(l Level, now time.Time) bool {
	moved := max(l.Free-t.level.Free, t.level.Free-l.Free)
	age := maxSampleAge
	if l.Free > ampleFloors*l.Floor {
		age = maxAmpleAge
	}
	return l.Floor > 0 && (moved >= max(minStep, (l.Free-l.Floor)/8) || now.Sub(t.at) >= age)
}

// Observe takes a sample, and returns the sandboxes that must stop, largest first.
func (t *Tracker) Observe(l Level, all []Usage, now time.Time) (causes []Usage) {
	accounts, grown := make(map[types.SandboxID]account, len(all)), int64(0)
	for _, u := range all {
		a := t.carry(u, l)
		accounts[u.ID], grown = a, grown+a.grown
	}
	lost := max(0, min(t.level.Free, l.Floor)-l.Free)
	if !t.level.Short() && grown < (t.level.Free-l.Free)/2 {
		lost = 0 // something else has started the shortage
	}
	share := min(1, float64(lost)/float64(max(1, grown)))
	projects := map[types.Project]int64{}
	for id, a := range accounts {
		charge := int64(share * float64(a.grown))
		a.charged, a.active = a.charged+charge, a.active || charge > 0
		accounts[id] = a
		projects[a.Project] += a.charged
	}
	allowance := max(minAllowance, l.Free/allowanceShare)
	for _, a := range accounts {
		if a.active && (a.charged > allowance || t.ByProject && a.charged > minStep && projects[a.Project] > allowance) {
			causes = append(causes, a.Usage)
		}
	}
	t.at, t.level, t.accounts = now, l, accounts
	slices.SortFunc(causes, func(x, y Usage) int { return cmp.Or(cmp.Compare(y.Bytes, x.Bytes), cmp.Compare(x.ID, y.ID)) })
	return causes
}

// carry returns a sandbox's account with its earlier charge, and its growth since the last sample.
func (t *Tracker) carry(u Usage, l Level) account {
	a := account{Usage: u}
	switch was, ok := t.accounts[u.ID]; {
	case !ok || l.Recovered():
	case was.Guest != u.Guest || u.Guest == NoGuest:
		a.charged, a.active = was.charged, u.Guest != NoGuest && l.Short()
	default:
		a.grown, a.charged = max(0, u.Bytes-was.Bytes), max(0, was.charged+min(0, u.Bytes-was.Bytes))
		if t.level.Short() { // before the shortage, the samples are too far apart
			a.grown = max(a.grown, u.Written-was.Written)
		}
	}
	return a
}
