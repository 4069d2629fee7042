package mapped

import (
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/mm"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// eachSpace calls f for each address space, under its lock.
func eachSpace(k *kernel.Kernel, f func(space)) {
	seen := map[*mm.MemoryManager]bool{nil: true}
	for _, t := range k.TaskSet().Root.Tasks() {
		if manager := managerOf(t); !seen[manager] {
			seen[manager] = true
			s := spaceOf(manager)
			s.Lock()
			f(s)
			s.Unlock()
		}
	}
}

// managerOf returns nil if the task is nil or has exited.
func managerOf(t *kernel.Task) (manager *mm.MemoryManager) {
	if t != nil {
		t.WithMuLocked(func(t *kernel.Task) { manager = t.MemoryManager() })
	}
	return manager
}

// export locks the space and returns its pmas.
func (s space) export() []flatPMA {
	s.Lock()
	defer s.Unlock()
	return exportPMAs(s.pmas)
}

// unmap removes all host mappings, which page faults then create again. It requires the lock.
func (s space) unmap() {
	unmapSpace(s.mm, hostarch.AddrRange{End: ^hostarch.Addr(hostarch.PageSize - 1)})
}

// rewrite replaces each private pma with those that f appends for it. It requires the lock.
func (s space) rewrite(f func(out []flatPMA, p flatPMA) []flatPMA) {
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
}

func (p *flatPMA) addr() hostarch.Addr { return hostarch.Addr(p.Start) } //nolint:gosec // addresses are not negative

func (p *flatPMA) region() bases.Region { return bases.Region{Span: p.span(), Address: p.Start} }

// part returns the pma for a span of p's file.
func (p *flatPMA) part(s bases.Span) flatPMA {
	q := *p
	q.Start += s.Start - p.Value.off
	q.End, q.Value.off = q.Start+s.Bytes(), s.Start
	return q
}

// writable reports whether the pma is private memory that its process can write without a copy. No other process then uses its pages.
func (p *pma) writable() bool { return p.private && !p.needCOW && p.effectivePerms.Write }

func (p *pma) setCopyOnWrite() {
	if !p.needCOW {
		p.setReadOnly(!p.effectivePerms.Write)
	}
	p.needCOW, p.effectivePerms.Write, p.maxPerms.Write = true, false, false
}
