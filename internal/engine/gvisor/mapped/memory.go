package mapped

import (
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/sentry/control/controlapi"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/urpc"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// The calls on the sentry's control socket. Sentries before 0.3 have none of them.
const (
	CallOffer       = "Restore.Offer"
	CallDescribe    = "Memory.Describe"
	CallMappedBytes = "Memory.MappedBytes"
	CallSave        = "Memory.Save"
	CallKeep        = "Memory.Keep"
	CallSaveOwn     = "Memory.SaveOwn"
	CallAdopt       = "Memory.Adopt"
	CallExpire      = "Memory.Expire"
	CallUnshare     = "Memory.Unshare"
)

// Offer is a table and its bases, which are open read-only.
type Offer struct {
	urpc.FilePayload
	bases.Table

	// Copy makes a restore copy the pages, and close the bases before the guest runs.
	Copy bool
	// Partial means that gVisor's checkpoint has all private memory outside the table, as after SaveOwn.
	Partial bool
	// Token is that of the Saved from which the table was built. Only Adopt needs it.
	Token int64
}

// Restore receives the bases of a checkpoint before gVisor loads it. It is separate from Memory, because a restore resets the control server.
type Restore struct {
	offer    *Offer
	set      *baseSet
	prefetch prefetch
}

// Offer opens the bases for Begin.
func (r *Restore) Offer(o *Offer, _ *struct{}) (err error) {
	r.offer = o
	r.set, err = openBases(o)
	return err
}

// Checkpointer is gVisor's container manager.
type Checkpointer interface {
	Checkpoint(opts *controlapi.SaveOpts, _ *struct{}) error
}

// Memory is the private memory of the guest's processes. It is safe for concurrent use.
type Memory struct {
	k      *kernel.Kernel
	own    *pgalloc.MemoryFile
	gvisor Checkpointer
	// token changes with each save, and before the guest runs again. adopting is held while it must not expire.
	token    atomic.Int64
	adopting sync.Mutex

	// mu is held while pmas are rewritten, and guards set.
	mu  sync.Mutex
	set *baseSet
}

// Begin maps the offered bases, if there are any. Preconditions: the kernel is created or loaded, and no task has run.
func Begin(k *kernel.Kernel, c Checkpointer, r *Restore) (*Memory, error) {
	m := &Memory{k: k, own: k.MemoryFile(), gvisor: c, set: &baseSet{}}
	if r.set == nil {
		return m, nil
	}
	_, omitted := m.detach()
	if r.offer.Partial {
		omitted = r.offer.Extents
	}
	accountsOf(m.own).restore(omitted)
	r.prefetch.running.Wait()
	if r.set.own = m.own; r.offer.Copy {
		defer r.set.close()
		return m, r.set.load(r.offer.Extents)
	}
	owner := r.prefetch.owner(k)
	used, err := m.switchTo(r.set, r.offer.Extents, r.prefetch.copied)
	_, r.prefetch.shared = bases.Partition(r.prefetch.shared, m.trapTables())
	r.prefetch.install(owner, used)
	accountsOf(m.own).commit(bases.Union(append(used, r.prefetch.copied...)))
	return m, err
}

// Description has the sentry's memory file and the names of the guest's bases.
type Description struct {
	urpc.FilePayload

	Bases []string
	// OwnBytes is the guest's memory in that file, and MappedBytes that in the bases.
	OwnBytes    uint64
	MappedBytes int64
}

// Describe returns the sources of the next Save.
func (m *Memory) Describe(_ *struct{}, d *Description) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d.Files, d.Bases, d.MappedBytes = []*os.File{m.own.File()}, m.set.names, Bytes()
	d.OwnBytes, err = m.own.TotalUsage()
	return err
}

// MappedBytes returns Bytes. It does not wait for a save.
func (*Memory) MappedBytes(_ *struct{}, n *int64) error {
	*n = Bytes()
	return nil
}

// Saved lists the memory that Save has omitted. Base 0 is the sentry's memory file, and the guest's bases follow.
type Saved struct {
	Extents    []bases.Extent
	Token      int64
	WorkingSet *bases.WorkingSet
}

// Save writes gVisor's checkpoint without the private memory. The caller must keep the guest frozen until it has copied that. It is one
// call, so that the guest can continue if the caller dies.
func (m *Memory) Save(opts *controlapi.SaveOpts, out *Saved) error {
	defer m.pause()()
	shared, private := m.detach() // gVisor cannot save other files than its own
	defer m.attach(shared)
	defer accountsOf(m.own).hide(private)()
	for _, e := range private {
		bases.Cut(shared, e.Span, func(part bases.Extent) {
			part.Base++
			out.Extents = append(out.Extents, part)
		})
	}
	out.Token, out.WorkingSet = m.token.Add(1), recorded.workingSet()
	return m.gvisor.Checkpoint(opts, nil)
}

// Keep copies the pages of all bases but the named ones into the sentry's memory file. It returns the table of the pages that stay mapped.
func (m *Memory) Keep(names *[]string, t *bases.Table) error {
	defer m.pause()()
	shared, _ := m.detach()
	var kept, copied []bases.Extent
	for _, e := range shared {
		if i := slices.Index(*names, m.set.names[e.Base]); i >= 0 {
			kept, t.Extents = append(kept, e), append(t.Extents, bases.Extent{Span: e.Span, Base: i})
		} else {
			copied = append(copied, e)
		}
	}
	err := m.set.load(copied)
	if t.Bases = *names; err != nil {
		kept = shared
	}
	eachSpace(m.k, space.unmap)
	m.attach(kept)
	return err
}

// SaveOwn writes gVisor's checkpoint without the pages in bases, and returns their size. The caller must keep the guest frozen from Keep on.
func (m *Memory) SaveOwn(opts *controlapi.SaveOpts, omitted *int64) error {
	defer m.pause()()
	shared, _ := m.detach()
	defer m.attach(shared)
	defer accountsOf(m.own).hide(shared)()
	*omitted = bases.Bytes(shared)
	return m.gvisor.Checkpoint(opts, nil)
}

// Adopt moves a guest onto the bases of its last save, and frees its own copy of those pages. After an error, the guest is unchanged.
func (m *Memory) Adopt(o *Offer, _ *struct{}) error {
	m.adopting.Lock()
	defer m.adopting.Unlock()
	if o.Token != m.token.Load() || !m.k.IsPaused() {
		return errors.New("the guest may have run since it was saved")
	}
	defer m.pause()()
	next, err := openBases(o)
	if err != nil {
		return err
	}
	next.own = m.own
	used, err := m.switchTo(next, o.Extents, nil)
	for _, e := range used {
		m.own.Decommit(fileRange(e.Span))
	}
	accountsOf(m.own).commit(used)
	return err
}

// Expire invalidates the token of the last save. It must precede a thaw, because an abandoned Adopt may still be on its way.
func (m *Memory) Expire(_, _ *struct{}) error {
	m.adopting.Lock()
	defer m.adopting.Unlock()
	m.token.Add(1)
	return nil
}

// Unshare copies the pages in bases into the sentry's memory file. gVisor can then save the guest on its own.
func (m *Memory) Unshare(_, _ *struct{}) error {
	defer m.pause()()
	shared, _ := m.detach()
	if err := m.set.load(shared); err != nil {
		m.attach(shared)
		return err
	}
	m.replaceSet(&baseSet{})
	return nil
}

// pause locks mu and stops all tasks.
func (m *Memory) pause() (resume func()) {
	m.mu.Lock()
	m.k.Pause()
	return func() {
		m.k.Unpause()
		m.mu.Unlock()
	}
}
