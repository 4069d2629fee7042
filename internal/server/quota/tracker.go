package quota

import (
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Tracker tracks the quotas and usage of all projects and users. It is safe for concurrent use.
type Tracker struct {
	// Freed is called under mu when quota may have become free. Set it before the first use.
	Freed func()

	mu         sync.Mutex
	projects   map[types.Project]*account
	users      map[string]*account
	since      map[string]time.Time             // when the current user of each name was created
	sandboxes  map[types.SandboxID]sandboxUsage // the sandboxes that use quota
	unresolved map[request]*Reservation         // reservations of creates whose responses were lost
	reserves   map[string]reserve               // capacity set aside in advance, by name
	gap        gap
	changed    bool // see Changed
}

// request identifies an idempotent create.
type request struct {
	project types.Project
	key     string
}

// account is the quota and usage of one project or user.
type account struct {
	// owner names the owner in errors, as in "project course".
	owner string
	quota types.Quota
	// used is the total of its sandboxes and reservations.
	used types.QuotaUse
	// open counts the reservations of new sandboxes. early has the sandboxes that were reported meanwhile, which may belong to those.
	open  int
	early map[types.SandboxID]struct{}
	// settled is closed when a reservation ends. It is nil if there are no waiters.
	settled chan struct{}
	creates window
	meter   meter
}

// level is how much of its size a sandbox uses.
type level int

const (
	nothing level = iota
	disk
	// kept is the level of an interrupted sandbox. It counts like all in quotas, and like disk in the metered usage.
	kept
	all
)

// sandboxUsage is the quota usage of one sandbox.
type sandboxUsage struct {
	project types.Project
	user    string // empty if no user created it
	size    types.Resources
	// saved is the size of the checkpoint of a paused sandbox. It includes memory, so it can exceed the disk.
	saved int64
	// known is the level according to the index. reservations counts the pending reservations to run it.
	known        level
	reservations int
	// wanted is the largest size of those reservations, which a resize makes larger than size.
	wanted types.Resources
}

func (h sandboxUsage) use() types.QuotaUse {
	if h.reservations > 0 || h.known == kept {
		h.known, h.size = all, larger(h.size, h.wanted)
	}
	return h.indexed()
}

func larger(a, b types.Resources) types.Resources {
	return types.Resources{MilliCPU: max(a.MilliCPU, b.MilliCPU), MemoryBytes: max(a.MemoryBytes, b.MemoryBytes), DiskBytes: max(a.DiskBytes, b.DiskBytes), GPUs: max(a.GPUs, b.GPUs)}
}

// indexed returns the usage according to the index, without reservations.
func (h sandboxUsage) indexed() types.QuotaUse {
	switch h.known {
	case all:
		return types.QuotaUse{Sandboxes: 1, Resources: h.size}
	case disk, kept:
		return types.QuotaUse{Resources: types.Resources{DiskBytes: max(h.size.DiskBytes, h.saved)}}
	case nothing:
	}
	return types.QuotaUse{}
}

// NewTracker returns an empty tracker.
func NewTracker() *Tracker {
	return &Tracker{Freed: func() {}, projects: make(map[types.Project]*account), users: make(map[string]*account), since: make(map[string]time.Time), sandboxes: make(map[types.SandboxID]sandboxUsage), unresolved: make(map[request]*Reservation), reserves: make(map[string]reserve)}
}

// Set sets a project's quota. Running sandboxes are not affected.
func (b *Tracker) Set(p types.Project, q types.Quota) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.of(p).quota = q
}

// SetUser sets a user's quota across all projects. Running sandboxes are not affected.
func (b *Tracker) SetUser(name string, q types.Quota) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ofUser(name).quota = q
}

// SetUserCreated records when a user was created. Objects of an earlier user with the same name then count only against their project.
func (b *Tracker) SetUserCreated(name string, at time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.since[name] = at
	for id, h := range b.sandboxes {
		if h.user != name {
			continue
		}
		a := b.ofUser(name)
		a.used = a.used.Sub(h.use())
		a.meter.change(types.QuotaUse{}.Sub(h.indexed()))
		delete(a.early, id)
		h.user = ""
		b.sandboxes[id] = h
	}
	for id, r := range b.reserves {
		if r.user == name {
			r.user = ""
			b.setReserve(id, r)
		}
	}
}

// Owner returns the user in whose quota an object counts, given the name of its creator and its creation time. It is empty if
// the creator was removed and a new user has the name.
func (b *Tracker) Owner(name string, created time.Time) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if created.Before(b.since[name]) {
		return ""
	}
	return name
}

// userOf returns the user whose quota a sandbox uses, or "" if that user was removed. It requires mu.
func (b *Tracker) userOf(box *types.Sandbox) string {
	name := box.Metadata[types.KeyUser]
	if types.PredatesUser(box, b.since[name]) {
		return ""
	}
	return name
}

// OfUser returns a user's quota and usage.
func (b *Tracker) OfUser(name string) (types.Quota, types.QuotaUse) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if a := b.users[name]; a != nil {
		return a.quota, a.used
	}
	return types.Quota{}, types.QuotaUse{}
}

// Limited reports whether a quota applies to the request.
func (b *Tracker) Limited(ask Request) bool {
	p, _ := b.Of(ask.Project)
	u, _ := b.OfUser(ask.User)
	return p != (types.Quota{}) || u != (types.Quota{})
}

// Of returns a project's quota and usage, including reservations.
func (b *Tracker) Of(p types.Project) (types.Quota, types.QuotaUse) {
	b.mu.Lock()
	defer b.mu.Unlock()
	a := b.projects[p]
	if a == nil {
		return types.Quota{}, types.QuotaUse{}
	}
	return a.quota, a.used
}

// Observe updates the usage after a sandbox changed in the index.
func (b *Tracker) Observe(box *types.Sandbox) {
	b.mu.Lock()
	defer b.mu.Unlock()
	was, had := b.sandboxes[box.ID]
	next := sandboxUsage{project: box.Project, user: b.userOf(box), size: box.Resources, saved: box.PausedBytes, known: levelOf(box.State, was.known), reservations: was.reservations, wanted: was.wanted}
	if box.Recoverable() {
		next.known, next.saved = disk, box.RecoveryPoint.Bytes
	}
	if next.known == disk && box.Interrupted {
		next.known = kept
	}
	if next.known == nothing {
		if !had {
			return
		}
		next.project, next.size = was.project, was.size // a tombstone may lack them
	}
	if had {
		next.user = was.user
	}
	b.countGap(box, was, next)
	b.setUsage(box.ID, next)
	for _, a := range b.accounts(next.project, next.user) {
		switch {
		case next.known == nothing:
			delete(a.early, box.ID)
		case !had && a.open > 0:
			if a.early == nil {
				a.early = make(map[types.SandboxID]struct{})
			}
			a.early[box.ID] = struct{}{}
		}
	}
}

// levelOf returns the level of a sandbox in a state.
func levelOf(s types.SandboxState, before level) level {
	switch s {
	case types.StateCreating, types.StateRunning, types.StatePausing, types.StateResuming, types.StateStopping:
		return all
	case types.StatePaused, types.StateStopped:
		return disk
	case types.StateMigrating:
		if before == disk || before == kept {
			return disk
		}
		return all // also if its previous state is unknown
	case types.StateLost, types.StateFailed, types.StateDeleted:
	}
	return nothing
}

// setUsage replaces a sandbox's usage. Its project and user must not change. It requires mu.
func (b *Tracker) setUsage(id types.SandboxID, next sandboxUsage) {
	was := b.sandboxes[id]
	b.Freed()
	b.changed = b.changed || next.indexed() != was.indexed()
	for _, a := range b.accounts(next.project, next.user) {
		a.used = a.used.Sub(was.use()).Add(next.use())
		a.meter.change(next.indexed().Sub(was.indexed()))
	}
	if next.known == nothing && next.reservations == 0 {
		delete(b.sandboxes, id)
		return
	}
	b.sandboxes[id] = next
}

// of returns a project's account. It requires mu.
func (b *Tracker) of(p types.Project) *account {
	a := b.projects[p]
	if a == nil {
		a = &account{owner: "project " + p.String()}
		b.projects[p] = a
	}
	return a
}

// ofUser returns a user's account. It requires mu.
func (b *Tracker) ofUser(name string) *account {
	a := b.users[name]
	if a == nil {
		a = &account{owner: "user " + name}
		b.users[name] = a
	}
	return a
}

// accounts returns the project's account and, if user is set, the user's. It requires mu.
func (b *Tracker) accounts(p types.Project, user string) []*account {
	out := append(make([]*account, 0, 2), b.of(p))
	if user != "" {
		out = append(out, b.ofUser(user))
	}
	return out
}
