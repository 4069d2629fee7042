package quota

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// unknownOutcomeTTL is how long a reservation lasts after a request with an unknown outcome.
	unknownOutcomeTTL = 30 * time.Second
	// responseWait limits the wait for in-flight responses that may free quota.
	responseWait = 10 * time.Second
)

// Request describes a sandbox that is about to run.
type Request struct {
	Project types.Project
	// User is the sandbox's creator, or empty if there is none.
	User string
	Size types.Resources
	// Sandbox is empty for a new one.
	Sandbox types.SandboxID
	// Key is the idempotency key. A retry reuses the reservation of an earlier attempt whose outcome is unknown.
	Key string
	// Reserve names the capacity that was set aside for the sandbox, if any.
	Reserve string
}

// Reservation reserves quota for one sandbox in its project and user. End it exactly once, with Commit, Cancel or CancelLater.
type Reservation struct {
	tracker *Tracker
	req     Request
}

// Take reserves quota for a sandbox. Errors: ErrExhausted with CodeQuota or CodeTooFast, and that of ctx.
func (b *Tracker) Take(ctx context.Context, ask Request) (*Reservation, error) {
	var late <-chan time.Time
	for {
		settled, err := b.try(&ask)
		if err == nil {
			return &Reservation{tracker: b, req: ask}, nil
		}
		if settled == nil {
			return nil, err
		}
		if late == nil {
			timer := time.NewTimer(responseWait)
			defer timer.Stop()
			late = timer.C
		}
		select {
		case <-settled:
		case <-late:
			return nil, err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// TryTake is Take without a wait. It returns nil if the request does not fit.
func (b *Tracker) TryTake(ask Request) *Reservation {
	if _, err := b.try(&ask); err != nil {
		return nil
	}
	return &Reservation{tracker: b, req: ask}
}

// Fits reports whether a request fits its quotas now, and whether it would if nothing else used them.
func (b *Tracker) Fits(ask Request) (now, ever bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h, had := b.sandboxes[ask.Sandbox]
	if had {
		ask.User = h.user
	}
	want := types.QuotaUse{Sandboxes: 1, Resources: ask.Size}.Sub(h.use())
	now = true
	for _, a := range b.accounts(ask.Project, ask.User) {
		if check(a.owner, a.quota, h.use(), want) != nil {
			return false, false
		}
		now = now && check(a.owner, a.quota, a.used, want) == nil && (ask.Sandbox != "" || a.creates.wait(a.quota.CreatesPerMinute) == 0)
	}
	return now, true
}

// try takes a reservation if it fits. If it may fit after in-flight requests finish, try also returns a channel that the next one closes.
func (b *Tracker) try(ask *Request) (settled <-chan struct{}, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if again := (request{ask.Project, ask.Key}); b.unresolved[again] != nil {
		delete(b.unresolved, again)
		return nil, nil
	}
	if h, had := b.sandboxes[ask.Sandbox]; had {
		ask.User = h.user // the creator may be removed, and the name reused
	}
	if !b.draw(ask, 1) {
		ask.Reserve = ""
	}
	defer func() {
		if err != nil {
			b.draw(ask, -1)
		}
	}()
	all := b.accounts(ask.Project, ask.User)
	want := types.QuotaUse{Sandboxes: 1, Resources: ask.Size}.Sub(b.sandboxes[ask.Sandbox].use()) // a new sandbox uses nothing yet
	for _, a := range all {
		if settled, err := b.fits(a, want); err != nil {
			return settled, err
		}
	}
	if ask.Sandbox != "" {
		b.reserveExisting(*ask)
		return nil, nil
	}
	for _, a := range all {
		if wait := a.creates.wait(a.quota.CreatesPerMinute); wait > 0 {
			return nil, tooFast(a.owner, a.quota.CreatesPerMinute, wait)
		}
	}
	for _, a := range all {
		a.creates.add(a.quota.CreatesPerMinute)
		a.used = a.used.Add(want)
		a.open++
	}
	return nil, nil
}

// fits checks one account for try, without reserving. It requires mu.
func (b *Tracker) fits(a *account, want types.QuotaUse) (settled <-chan struct{}, err error) {
	if err = check(a.owner, a.quota, a.used, want); err == nil {
		return nil, nil
	}
	if sure := check(a.owner, a.quota, a.used.Sub(b.doubleCounted(a)), want); sure != nil {
		return nil, sure
	}
	if a.settled == nil {
		a.settled = make(chan struct{})
	}
	return a.settled, err
}

// reserveExisting takes a reservation for an existing sandbox. It requires mu.
func (b *Tracker) reserveExisting(ask Request) {
	h, had := b.sandboxes[ask.Sandbox]
	if !had {
		h = sandboxUsage{project: ask.Project, user: ask.User, size: ask.Size}
	}
	h.reservations++
	h.wanted = larger(h.wanted, ask.Size)
	b.setUsage(ask.Sandbox, h)
}

// doubleCounted returns an upper bound of the double-counted usage: sandboxes whose reservations may still be open. It requires mu.
func (b *Tracker) doubleCounted(a *account) types.QuotaUse {
	var sum types.QuotaUse
	for id := range a.early {
		sum = sum.Add(b.sandboxes[id].use())
	}
	return sum
}

// ForExisting reports whether the sandbox existed before the request.
func (p *Reservation) ForExisting() bool { return p.req.Sandbox != "" }

// Commit ends the reservation of a sandbox that is now in the index.
func (p *Reservation) Commit(id types.SandboxID) { p.end(id) }

// Cancel ends the reservation of a sandbox that did not start.
func (p *Reservation) Cancel() { p.end("") }

// CancelLater ends the reservation of a sandbox that may be running, after its node has had time to report it.
func (p *Reservation) CancelLater() {
	b, key := p.tracker, request{p.req.Project, p.req.Key}
	b.mu.Lock()
	defer b.mu.Unlock()
	if key.key == "" || b.unresolved[key] != nil {
		time.AfterFunc(unknownOutcomeTTL, p.Cancel)
		return
	}
	b.unresolved[key] = p
	time.AfterFunc(unknownOutcomeTTL, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.unresolved[key] == p { // no retry has reused it
			delete(b.unresolved, key)
			p.free("")
		}
	})
}

func (p *Reservation) end(made types.SandboxID) {
	p.tracker.mu.Lock()
	defer p.tracker.mu.Unlock()
	p.free(made)
}

// free requires the tracker's mu.
func (p *Reservation) free(made types.SandboxID) {
	b := p.tracker
	b.Freed()
	if p.req.Sandbox != "" {
		h := b.sandboxes[p.req.Sandbox]
		if h.reservations--; h.reservations == 0 {
			h.wanted = types.Resources{}
		}
		b.setUsage(p.req.Sandbox, h)
	}
	if made == "" {
		b.draw(&p.req, -1)
	}
	for _, a := range b.accounts(p.req.Project, p.req.User) {
		if p.req.Sandbox == "" {
			a.endCreate(made, p.req.Size)
		}
		if a.settled != nil {
			close(a.settled)
			a.settled = nil
		}
	}
}

// endCreate ends the reservation of a new sandbox. id is empty if none was created. It requires the tracker's mu.
func (a *account) endCreate(id types.SandboxID, size types.Resources) {
	a.used = a.used.Sub(types.QuotaUse{Sandboxes: 1, Resources: size})
	if id != "" {
		a.meter.sum.Made++
		delete(a.early, id)
	}
	if a.open--; a.open == 0 {
		a.early = nil
	}
}
