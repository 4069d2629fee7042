package mapped

import (
	"cmp"
	"slices"

	"gvisor.dev/gvisor/pkg/hostarch"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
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

// switchTo maps the largest extents of a set, and copies the others. It skips the pages that are already copied. It returns the mapped
// extents that are in use. After an error it has closed the set.
func (m *Memory) switchTo(next *baseSet, extents, copied []bases.Extent) ([]bases.Extent, error) {
	limit := maxMapped
	eachSpace(m.k, func(s space) { limit = min(limit, (maxPMAs-len(private.ExportPMAs(s.pmas)))/2) })
	slices.SortFunc(extents, func(a, b bases.Extent) int { return cmp.Compare(b.Bytes(), a.Bytes()) })
	n := 0
	for n < min(limit, len(extents)) && extents[n].Bytes() >= minMapped {
		n++
	}
	_, toMap := bases.Partition(bases.Union(extents[:n]), copied)
	_, toCopy := bases.Partition(extents[n:], copied)
	tables, toMap := bases.Partition(toMap, m.trapTables())
	if err := next.load(append(toCopy, tables...)); err != nil {
		next.close()
		return nil, err
	}
	m.detach()
	m.replaceSet(next)
	return m.attach(toMap), nil
}

// trapTables returns the pages of systrap's patched system calls, which must not be in a base. A fork copies them into the sentry's memory
// file, but leaves the child's pma pointing at the parent's file.
func (m *Memory) trapTables() (pages []bases.Extent) {
	const maxTableBytes = 64 << 10
	var spaces []space
	eachSpace(m.k, func(s space) { spaces = append(spaces, s) })
	for _, s := range spaces {
		start, _, err := s.mm.FindVMAByName(hostarch.AddrRange{End: m.k.MaxUserAddress()}, "[usertrap]")
		if err != nil {
			continue
		}
		for _, p := range s.export() {
			if at := addrOf(p); p.Value.Private && at >= start && at < start+maxTableBytes {
				pages = append(pages, bases.Extent{Span: spanOf(p)})
			}
		}
	}
	return bases.Union(pages)
}

// replaceSet closes the current bases. Preconditions: detach was called.
func (m *Memory) replaceSet(next *baseSet) {
	eachSpace(m.k, space.unmap)
	m.set.close()
	m.set = next
}

func (m *Memory) rewrite(f func(out []flatPMA, p flatPMA) []flatPMA) {
	eachSpace(m.k, func(s space) { s.rewrite(f) })
}

// detach points all pmas at the sentry's memory file, which has holes for the pages in bases. It returns those pages, and all private ones.
func (m *Memory) detach() (shared, all []bases.Extent) {
	m.rewrite(func(out []flatPMA, p flatPMA) []flatPMA {
		if b, ok := p.Value.File.(*baseFile); ok {
			shared, p.Value.File = append(shared, bases.Extent{Span: spanOf(p), Base: b.index}), m.own
		}
		all = append(all, bases.Extent{Span: spanOf(p)})
		return append(out, p)
	})
	shared = bases.Union(shared) // processes share pages after a fork
	for _, e := range shared {
		m.own.DecRef(fileRange(e.Span))
	}
	live.Store(0)
	return shared, bases.Union(all)
}

// attach points the pmas of extents at their bases, as copy-on-write. It returns the extents that are in use.
func (m *Memory) attach(extents []bases.Extent) (used []bases.Extent) {
	m.rewrite(func(out []flatPMA, p flatPMA) []flatPMA {
		bases.Cut(extents, spanOf(p), func(part bases.Extent) {
			q := partOf(p, part.Span)
			if part.Base != bases.None {
				setCopyOnWrite(&q.Value)
				q.Value.File = m.set.files[part.Base]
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
