package mapped

import (
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/mm"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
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
	return private.ExportPMAs(s.pmas)
}

// unmap removes all host mappings, which page faults then create again. It requires the lock.
func (s space) unmap() {
	private.UnmapSpace(s.mm, hostarch.AddrRange{End: ^hostarch.Addr(hostarch.MinPageSize - 1)})
}

// rewrite replaces each private pma with those that f appends for it. It requires the lock.
func (s space) rewrite(f func(out []flatPMA, p flatPMA) []flatPMA) {
	all := private.ExportPMAs(s.pmas)
	out := make([]flatPMA, 0, len(all))
	for _, p := range all {
		if p.Value.Private {
			p.Value.InternalMappings = safemem.BlockSeq{}
			out = f(out, p)
		} else {
			out = append(out, p)
		}
	}
	private.ClearPMAs(s.pmas)
	if err := private.ImportPMAs(s.pmas, out); err != nil {
		panic(err) // f retains the order
	}
}

func addrOf(p flatPMA) hostarch.Addr { return hostarch.Addr(p.Start) } //nolint:gosec // addresses are not negative

func regionOf(p flatPMA) bases.Region { return bases.Region{Span: spanOf(p), Address: p.Start} }

// partOf returns the pma for a span of p's file.
func partOf(p flatPMA, s bases.Span) flatPMA {
	q := p
	q.Start += s.Start - p.Value.Off
	q.End, q.Value.Off = q.Start+s.Bytes(), s.Start
	return q
}

// writable reports whether the pma is private memory that its process can write without a copy. No other process then uses its pages.
func writable(p *pma) bool { return p.Private && !p.NeedCOW && p.EffectivePerms.Write }

func setCopyOnWrite(p *pma) {
	if !p.NeedCOW {
		setReadOnly(p, !p.EffectivePerms.Write)
	}
	p.NeedCOW, p.EffectivePerms.Write, p.MaxPerms.Write = true, false, false
}
