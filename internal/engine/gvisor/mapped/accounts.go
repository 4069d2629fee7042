package mapped

import (
	"gvisor.dev/gvisor/pkg/sentry/usage"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// hide removes pages from the accounts, by which gVisor finds the pages to save.
func (a accounts) hide(extents []bases.Extent) (show func()) {
	a.Lock()
	defer a.Unlock()
	taken := a.take(extents)
	var committed uint64 // gVisor compares the total with what it has saved
	for _, t := range taken {
		if t.Value.KnownCommitted {
			committed += fileRange(accountSpan(t)).Length()
		}
	}
	*a.committed -= committed
	return func() {
		a.Lock()
		defer a.Unlock()
		*a.committed += committed
		for _, t := range taken {
			private.InsertAccount(a.set, fileRange(accountSpan(t)), t.Value)
		}
	}
}

// restore adds the pages that were hidden from the checkpoint.
func (a accounts) restore(extents []bases.Extent) {
	a.Lock()
	defer a.Unlock()
	for _, e := range extents {
		private.InsertAccount(a.set, fileRange(e.Span), private.Account{Kind: usage.Anonymous})
	}
}

// commit makes the guest's /proc/meminfo count pages in bases as used.
func (a accounts) commit(extents []bases.Extent) {
	a.Lock()
	defer a.Unlock()
	for _, t := range a.take(extents) {
		r := fileRange(accountSpan(t))
		if !t.Value.KnownCommitted {
			t.Value.KnownCommitted, t.Value.CommitSeq = true, 0
			*a.committed += r.Length()
			usage.MemoryAccounting.Inc(r.Length(), t.Value.Kind, t.Value.MemCgID)
		}
		private.InsertAccount(a.set, r, t.Value)
	}
}

// take removes the accounts of extents, and returns them. It requires the lock.
func (a accounts) take(extents []bases.Extent) (taken []private.FlatAccount) {
	for _, t := range private.ExportAccounts(a.set) {
		bases.Cut(extents, accountSpan(t), func(part bases.Extent) {
			if part.Base != bases.None {
				taken = append(taken, private.FlatAccount{Start: part.Start, End: part.End, Value: t.Value})
			}
		})
	}
	for _, e := range extents {
		private.RemoveAccounts(a.set, fileRange(e.Span))
	}
	return taken
}
