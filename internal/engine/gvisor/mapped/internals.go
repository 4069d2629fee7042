package mapped

import (
	"sync"
	"unsafe"

	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/platform"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

type (
	pma     = private.PMA
	flatPMA = private.FlatPMA
)

func spanOf(p flatPMA) bases.Span {
	return bases.Span{Start: p.Value.Off, End: p.Value.Off + p.End - p.Start}
}

func accountSpan(a private.FlatAccount) bases.Span { return bases.Span{Start: a.Start, End: a.End} }

// space is an address space. Its lock guards pmas.
type space struct {
	sync.Locker

	mm   *mm.MemoryManager
	pmas unsafe.Pointer
}

func spaceOf(m *mm.MemoryManager) space {
	return space{Locker: private.SpaceActiveMu.Locker(m), mm: m, pmas: private.SpacePMAs.Pointer(m)}
}

// outerLock returns a lock that gVisor takes before all others of the address space.
func (s space) outerLock() sync.Locker { return private.SpaceMetadataMu.Locker(s.mm) }

// host returns the field with the host's mappings. Only a space whose tasks have never run may change it.
func (s space) host() *platform.AddressSpace {
	return private.SpaceHost.Of(s.mm)
}

// accounts are a memory file's records of its allocated pages. The lock guards both fields.
type accounts struct {
	sync.Locker

	set       unsafe.Pointer
	committed *uint64
}

func accountsOf(f *pgalloc.MemoryFile) accounts {
	return accounts{Locker: private.MemoryMu.Locker(f), set: private.MemoryAccounts.Pointer(f), committed: private.MemoryCommitted.Of(f)}
}

func fileRange(s bases.Span) memmap.FileRange {
	return memmap.FileRange{Start: uint64(s.Start), End: uint64(s.End)} //nolint:gosec // offsets are not negative
}
