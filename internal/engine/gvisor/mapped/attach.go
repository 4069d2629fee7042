package mapped

import (
	"cmp"
	"slices"

	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/mm"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

const (
	// minMapped is the size below which copying an extent costs less than a page fault on it.
	minMapped = 32 << 10
	// maxMapped limits the extents that a guest maps, and maxPMAs the pmas that a process may have afterwards. Each pma can become a mapping
	// of a host process. The host usually allows 65,530, and the sentry panics beyond that.
	maxMapped = 4096
	maxPMAs   = 16384
)

// The methods in this file require that no task runs.

// switchTo maps the largest extents of a set, and copies the others. It returns the mapped extents that are in use. After an error it has
// closed the set.
func (m *Memory) switchTo(next *baseSet, extents []bases.Extent) ([]bases.Extent, error) {
	limit := maxMapped
	m.eachSpace(func(s space) { limit = min(limit, (maxPMAs-len(exportPMAs(s.pmas)))/2) })
	slices.SortFunc(extents, func(a, b bases.Extent) int { return cmp.Compare(b.Bytes(), a.Bytes()) })
	n := 0
	for n < min(limit, len(extents)) && extents[n].Bytes() >= minMapped {
		n++
	}
	if err := next.load(extents[n:]); err != nil {
		next.close()
		return nil, err
	}
	m.detach()
	m.replaceSet(next)
	return m.attach(bases.Union(extents[:n])), nil
}

// unmapAll removes all host mappings, which page faults then create again.
func (m *Memory) unmapAll() {
	m.eachSpace(func(s space) { unmapSpace(s.mm, hostarch.AddrRange{End: ^hostarch.Addr(hostarch.PageSize - 1)}) })
}

// replaceSet closes the current bases. Preconditions: detach was called.
func (m *Memory) replaceSet(next *baseSet) {
	m.unmapAll()
	m.set.close()
	m.set = next
}

// eachSpace calls f for each address space, under its lock.
func (m *Memory) eachSpace(f func(space)) {
	seen := map[*mm.MemoryManager]bool{nil: true}
	for _, t := range m.k.TaskSet().Root.Tasks() {
		var manager *mm.MemoryManager
		t.WithMuLocked(func(t *kernel.Task) { manager = t.MemoryManager() })
		if !seen[manager] {
			seen[manager] = true
			s := spaceOf(manager)
			s.Lock()
			f(s)
			s.Unlock()
		}
	}
}

// rewrite replaces each private pma with those that f appends for it.
func (m *Memory) rewrite(f func(out []flatPMA, p flatPMA) []flatPMA) {
	m.eachSpace(func(s space) {
		all := exportPMAs(s.pmas)
		out := make([]flatPMA, 0, len(all))
		for _, p := range all {
			if p.Value.private {
				p.Value.internalMappings = safemem.BlockSeq{}
				out = f(out, p)
			} else {
				out = append(out, p)
			}
		}
		clearPMAs(s.pmas)
		if err := importPMAs(s.pmas, out); err != nil {
			panic(err) // f retains the order
		}
	})
}

// detach points all pmas at the sentry's memory file, which has holes for the pages in bases. It returns those pages, and all private ones.
func (m *Memory) detach() (shared, private []bases.Extent) {
	m.rewrite(func(out []flatPMA, p flatPMA) []flatPMA {
		if b, ok := p.Value.file.(*baseFile); ok {
			shared, p.Value.file = append(shared, bases.Extent{Span: p.span(), Base: b.index}), m.own
		}
		private = append(private, bases.Extent{Span: p.span()})
		return append(out, p)
	})
	shared = bases.Union(shared) // processes share pages after a fork
	for _, e := range shared {
		m.own.DecRef(fileRange(e.Span))
	}
	live.Store(0)
	return shared, bases.Union(private)
}

// attach points the pmas of extents at their bases, as copy-on-write. It returns the extents that are in use.
func (m *Memory) attach(extents []bases.Extent) (used []bases.Extent) {
	m.rewrite(func(out []flatPMA, p flatPMA) []flatPMA {
		bases.Cut(extents, p.span(), func(part bases.Extent) {
			q := p
			q.Start += part.Start - p.Value.off
			q.End, q.Value.off = q.Start+part.Bytes(), part.Start
			if v := &q.Value; part.Base != bases.None {
				if !v.needCOW {
					v.setReadOnly(!v.effectivePerms.Write)
				}
				v.file, v.needCOW, v.effectivePerms.Write, v.maxPerms.Write = m.set.files[part.Base], true, false, false
				used = append(used, part)
			}
			out = append(out, q)
		})
		return out
	})
	used = bases.Union(used)
	for _, e := range used {
		m.own.IncRef(fileRange(e.Span), 0)
	}
	live.Store(bases.Bytes(used))
	return used
}
