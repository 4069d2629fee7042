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
	// minAllowance permits the small writes with which a user frees space, in bytes.
	minAllowance = 4 << 20
	// minStep is the smallest change of the free space that is worth a sample, in bytes.
	minStep = 1 << 20
	// maxSampleAge limits the age of the usage that growth is measured from. With ampleFloors times the floor free, maxAmpleAge does.
	maxSampleAge = 5 * time.Second
	maxAmpleAge  = time.Minute
	ampleFloors  = 4
)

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

// Tracker finds the sandboxes that exhaust one resource. A sandbox that is charged more than a sixteenth of what is left must stop. So a
// fast consumer stops early, its neighbors continue, and together they never take everything. The zero value is ready for use.
type Tracker struct {
	// ByProject makes the sandboxes of a project share one allowance.
	ByProject bool

	at       time.Time
	level    Level
	accounts map[types.SandboxID]account
	// started has the initial usage of the guests that have started since the last sample.
	started map[types.SandboxID]Usage
	// grown is the growth in the last sample. unexplained is the part of it that level does not show.
	grown, unexplained int64
}

type account struct {
	Usage

	grown, charged int64
	// deferred is the part of grown that the next sample charges.
	deferred int64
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

// Start records the usage with which a guest has started, so that its first sample shows its growth.
func (t *Tracker) Start(u Usage) {
	if t.started == nil {
		t.started = map[types.SandboxID]Usage{}
	}
	t.started[u.ID] = u
}

// Observe records a sample that was taken after the reading l, and returns the sandboxes that must stop, largest first.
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
	t.grown, t.unexplained = grown, grown-(t.level.Free-l.Free)
	t.at, t.level, t.accounts, t.started = now, l, accounts, nil
	slices.SortFunc(causes, func(x, y Usage) int { return cmp.Or(cmp.Compare(y.Bytes, x.Bytes), cmp.Compare(x.ID, y.ID)) })
	return causes
}

// Recheck takes a reading from after the last sample. That sample may include growth which came after its own reading, and whose loss only
// the next reading shows. Recheck defers such growth to the next sample.
func (t *Tracker) Recheck(l Level) {
	late := min(t.unexplained, t.level.Free-l.Free, t.grown)
	if late <= 0 {
		return
	}
	for id, a := range t.accounts {
		a.deferred = int64(float64(a.grown) * float64(late) / float64(t.grown))
		t.accounts[id] = a
	}
}

// carry returns a sandbox's account with its earlier charge, and its growth since the last sample or since its guest started.
func (t *Tracker) carry(u Usage, l Level) account {
	a := account{Usage: u}
	if was, ok := t.accounts[u.ID]; ok && was.Guest == u.Guest && u.Guest != NoGuest {
		a.grown, a.charged = max(0, was.deferred+u.Bytes-was.Bytes), max(0, was.charged+min(0, u.Bytes-was.Bytes))
		if t.level.Short() { // before the shortage, the samples are too far apart
			a.grown = max(a.grown, u.Written-was.Written)
		}
	} else {
		a.charged, a.active = was.charged, ok && u.Guest != NoGuest && l.Short()
		if first, ok := t.started[u.ID]; ok && first.Guest == u.Guest {
			a.grown = max(0, u.Bytes-first.Bytes)
		}
	}
	if l.Recovered() {
		a.charged = 0
	}
	return a
}
