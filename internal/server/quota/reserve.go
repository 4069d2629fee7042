package quota

import (
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// reserve is quota that is set aside for future sandboxes of one size.
type reserve struct {
	project types.Project
	user    string // empty if it counts for no user
	size    types.Resources
	free    int64
}

func (r reserve) use() types.QuotaUse {
	return types.QuotaUse{Sandboxes: r.free, Resources: types.Resources{
		MilliCPU: r.size.MilliCPU * r.free, MemoryBytes: r.size.MemoryBytes * r.free, DiskBytes: r.size.DiskBytes * r.free, GPUs: r.size.GPUs * r.free,
	}}
}

// Reserve sets aside quota of a project and a user for free sandboxes of a size, and replaces any reserve of that name. It counts as used.
// Requests draw from it by name. Errors: ErrExhausted, with CodeQuota.
func (b *Tracker) Reserve(name string, p types.Project, user string, size types.Resources, free int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	was, next := b.reserves[name], reserve{project: p, user: user, size: size, free: free}
	if free > was.free {
		if err := checkAll(b.accounts(p, user), next.use().Sub(was.use())); err != nil {
			return err
		}
	}
	b.setReserve(name, next)
	return nil
}

// Spare adds one slot to a reserve without a quota check, for a sandbox that is being replaced.
func (b *Tracker) Spare(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r, there := b.reserves[name]; there {
		r.free++
		b.setReserve(name, r)
	}
}

// ResizeReserve grows a reserve, or shrinks it if by is negative. Errors: those of Reserve, ErrNotFound if it does not exist.
func (b *Tracker) ResizeReserve(name string, by int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	r, there := b.reserves[name]
	if !there {
		return errdefs.NotFoundf("nothing is reserved for %s", name)
	}
	if by > 0 {
		if err := checkAll(b.accounts(r.project, r.user), reserve{size: r.size, free: by}.use()); err != nil {
			return err
		}
	}
	r.free = max(0, r.free+by)
	b.setReserve(name, r)
	return nil
}

// Release deletes a reserve.
func (b *Tracker) Release(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r, there := b.reserves[name]; there {
		r.free = 0
		b.setReserve(name, r)
		delete(b.reserves, name)
	}
}

// setReserve replaces a reserve. It requires mu.
func (b *Tracker) setReserve(name string, next reserve) {
	if was, ok := b.reserves[name]; ok {
		for _, a := range b.accounts(was.project, was.user) {
			a.used = a.used.Sub(was.use())
		}
	}
	for _, a := range b.accounts(next.project, next.user) {
		a.used = a.used.Add(next.use())
	}
	b.reserves[name] = next
}

// draw takes a slot from the request's reserve, or returns one if by is -1. It reports whether it did. It requires mu.
func (b *Tracker) draw(ask *Request, by int64) bool {
	r, there := b.reserves[ask.Reserve]
	if !there || r.project != ask.Project || r.free < by {
		return false
	}
	r.free -= by
	b.setReserve(ask.Reserve, r)
	return true
}
