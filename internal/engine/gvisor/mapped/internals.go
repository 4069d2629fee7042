package mapped

import (
	"reflect"
	"sync"
	"unsafe"

	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/platform"
	"gvisor.dev/gvisor/pkg/sentry/usage"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// This file has everything that depends on gVisor's unexported names. TestLayout compares the types with the originals.

// pma has the layout of gVisor's.
type pma struct {
	file                     memmap.File
	off                      int64
	translatePerms           hostarch.AccessType //nolint:unused // a blank field need not be copied
	effectivePerms, maxPerms hostarch.AccessType
	needCOW, private, huge   bool
	internalMappings         safemem.BlockSeq
}

// flatPMA is a pma with its addresses.
type flatPMA struct {
	Start, End int64
	Value      pma
}

func (p *flatPMA) span() bases.Span {
	return bases.Span{Start: p.Value.off, End: p.Value.off + p.End - p.Start}
}

// account has the layout of gVisor's memAcctInfo.
type account struct {
	kind             usage.MemoryKind
	memCgID          uint32
	knownCommitted   bool
	wasteOrReleasing bool //nolint:unused // a blank field need not be copied
	commitSeq        uint64
}

// flatAccount is an account with its offsets.
type flatAccount struct {
	Start, End int64
	Value      account
}

func (a *flatAccount) span() bases.Span { return bases.Span{Start: a.Start, End: a.End} }

// iterator has the layout of the iterators of all of gVisor's sets. node is nil past the end.
type iterator struct {
	node  unsafe.Pointer
	index int //nolint:unused // gVisor reads it
}

//go:linkname exportPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).ExportSlice
func exportPMAs(set unsafe.Pointer) []flatPMA

//go:linkname importPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).ImportSlice
func importPMAs(set unsafe.Pointer, all []flatPMA) error

//go:linkname clearPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).RemoveAll
func clearPMAs(set unsafe.Pointer)

//go:linkname firstPMA gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).LowerBoundSegment
func firstPMA(set unsafe.Pointer, from hostarch.Addr) iterator

//go:linkname isolatePMA gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).Isolate
func isolatePMA(set unsafe.Pointer, seg iterator, r hostarch.AddrRange) iterator

//go:linkname nextPMA gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.NextSegment
func nextPMA(seg iterator) iterator

//go:linkname pmaStart gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.Start
func pmaStart(seg iterator) hostarch.Addr

//go:linkname pmaAt gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.ValuePtr
func pmaAt(seg iterator) *pma

//go:linkname unmapSpace gvisor.dev/gvisor/pkg/sentry/mm.(*MemoryManager).unmapASLocked
func unmapSpace(m *mm.MemoryManager, r hostarch.AddrRange)

//go:linkname exportAccounts gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).ExportSlice
func exportAccounts(set unsafe.Pointer) []flatAccount

//go:linkname removeAccounts gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).RemoveRange
func removeAccounts(set unsafe.Pointer, r memmap.FileRange) iterator

//go:linkname insertAccount gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).InsertRange
func insertAccount(set unsafe.Pointer, r memmap.FileRange, a account) iterator

// field returns a pointer to an unexported field.
func field(of any, name string) reflect.Value {
	f := reflect.ValueOf(of).Elem().FieldByName(name)
	return reflect.NewAt(f.Type(), f.Addr().UnsafePointer())
}

func locker(of any, name string) sync.Locker {
	return field(of, name).Interface().(sync.Locker) //nolint:errcheck // TestLayout checks it
}

// space is an address space. Its lock guards pmas.
type space struct {
	sync.Locker

	mm   *mm.MemoryManager
	pmas unsafe.Pointer
}

func spaceOf(m *mm.MemoryManager) space {
	return space{Locker: locker(m, "activeMu"), mm: m, pmas: field(m, "pmas").UnsafePointer()}
}

// outerLock returns a lock that gVisor takes before all others of the address space.
func (s space) outerLock() sync.Locker { return locker(s.mm, "metadataMu") }

// host returns the field with the host's mappings. Only a space whose tasks have never run may change it.
func (s space) host() *platform.AddressSpace {
	return field(s.mm, "as").Interface().(*platform.AddressSpace) //nolint:errcheck // TestLayout checks it
}

// accounts are a memory file's records of its allocated pages. The lock guards both fields.
type accounts struct {
	sync.Locker

	set       unsafe.Pointer
	committed *uint64
}

func accountsOf(f *pgalloc.MemoryFile) accounts {
	return accounts{Locker: locker(f, "mu"), set: field(f, "memAcct").UnsafePointer(), committed: (*uint64)(field(f, "knownCommittedBytes").UnsafePointer())}
}

func fileRange(s bases.Span) memmap.FileRange {
	return memmap.FileRange{Start: uint64(s.Start), End: uint64(s.End)} //nolint:gosec // offsets are not negative
}
