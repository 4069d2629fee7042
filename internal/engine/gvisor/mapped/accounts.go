package mapped

import (
	"gvisor.dev/gvisor/pkg/sentry/usage"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// hide removes pages from the accounts, by which gVisor finds the pages to save.
func (a accounts) hide(extents []bases.Extent) (show func()) {
	a.Lock()
	defer a.Unlock()
	taken := a.take(extents)
	return func() {
		a.Lock()
		defer a.Unlock()
		for _, t := range taken {
			insertAccount(a.set, fileRange(t.span()), t.Value)
		}
	}
}

// restore adds the pages that were hidden from the checkpoint.
func (a accounts) restore(extents []bases.Extent) {
	a.Lock()
	defer a.Unlock()
	for _, e := range extents {
		insertAccount(a.set, fileRange(e.Span), account{kind: usage.Anonymous})
	}
}

// commit makes the guest's /proc/meminfo count pages in bases as used.
func (a accounts) commit(extents []bases.Extent) {
	a.Lock()
	defer a.Unlock()
	for _, t := range a.take(extents) {
		r := fileRange(t.span())
		if !t.Value.knownCommitted {
			t.Value.knownCommitted, t.Value.commitSeq = true, 0
			*a.committed += r.Length()
			usage.MemoryAccounting.Inc(r.Length(), t.Value.kind, t.Value.memCgID)
		}
		insertAccount(a.set, r, t.Value)
	}
}

// take removes the accounts of extents, and returns them. It requires the lock.
func (a accounts) take(extents []bases.Extent) (taken []flatAccount) {
	for _, t := range exportAccounts(a.set) {
		bases.Cut(extents, t.span(), func(part bases.Extent) {
			if part.Base != bases.None {
				taken = append(taken, flatAccount{part.Start, part.End, t.Value})
			}
		})
	}
	for _, e := range extents {
		removeAccounts(a.set, fileRange(e.Span))
	}
	return taken
}
