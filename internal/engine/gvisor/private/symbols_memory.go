package private

import (
	"unsafe"

	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/sentry/usage"
)

// PMA has the layout of gVisor's pma, which maps addresses to a range of a file.
type PMA struct {
	File                                     memmap.File
	Off                                      int64
	TranslatePerms, EffectivePerms, MaxPerms hostarch.AccessType
	NeedCOW, Private, Huge                   bool
	InternalMappings                         safemem.BlockSeq
}

// FlatPMA is a PMA with its addresses.
type FlatPMA struct {
	Start, End int64
	Value      PMA
}

// Account has the layout of gVisor's memAcctInfo.
type Account struct {
	Kind                             usage.MemoryKind
	MemCgID                          uint32
	KnownCommitted, WasteOrReleasing bool
	CommitSeq                        uint64
}

// FlatAccount is an Account with its offsets.
type FlatAccount struct {
	Start, End int64
	Value      Account
}

// Iterator has the layout of the iterators of all of gVisor's sets. Node is nil past the end.
type Iterator struct {
	Node  unsafe.Pointer
	Index int
}

// ExportPMAs copies a set.
//
//go:linkname ExportPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).ExportSlice
func ExportPMAs(set unsafe.Pointer) []FlatPMA

// ImportPMAs fills an empty set.
//
//go:linkname ImportPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).ImportSlice
func ImportPMAs(set unsafe.Pointer, all []FlatPMA) error

// ClearPMAs empties a set.
//
//go:linkname ClearPMAs gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).RemoveAll
func ClearPMAs(set unsafe.Pointer)

// FirstPMA finds the first PMA that ends after an address.
//
//go:linkname FirstPMA gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).LowerBoundSegment
func FirstPMA(set unsafe.Pointer, from hostarch.Addr) Iterator

// IsolatePMA splits a PMA at the ends of a range.
//
//go:linkname IsolatePMA gvisor.dev/gvisor/pkg/sentry/mm.(*pmaSet).Isolate
func IsolatePMA(set unsafe.Pointer, seg Iterator, r hostarch.AddrRange) Iterator

// NextPMA advances an iterator.
//
//go:linkname NextPMA gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.NextSegment
func NextPMA(seg Iterator) Iterator

// PMARange returns a PMA's addresses.
//
//go:linkname PMARange gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.Range
func PMARange(seg Iterator) hostarch.AddrRange

// PMAAt returns the PMA itself.
//
//go:linkname PMAAt gvisor.dev/gvisor/pkg/sentry/mm.pmaIterator.ValuePtr
func PMAAt(seg Iterator) *PMA

// UnmapSpace removes host mappings. It requires SpaceActiveMu.
//
//go:linkname UnmapSpace gvisor.dev/gvisor/pkg/sentry/mm.(*MemoryManager).unmapASLocked
func UnmapSpace(m *mm.MemoryManager, r hostarch.AddrRange)

// ExportAccounts copies a set.
//
//go:linkname ExportAccounts gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).ExportSlice
func ExportAccounts(set unsafe.Pointer) []FlatAccount

// RemoveAccounts removes the accounts of a range.
//
//go:linkname RemoveAccounts gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).RemoveRange
func RemoveAccounts(set unsafe.Pointer, r memmap.FileRange) Iterator

// InsertAccount adds the account of a range that has none.
//
//go:linkname InsertAccount gvisor.dev/gvisor/pkg/sentry/pgalloc.(*memAcctSet).InsertRange
func InsertAccount(set unsafe.Pointer, r memmap.FileRange, a Account) Iterator
