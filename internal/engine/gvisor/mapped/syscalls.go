package mapped

import (
	"sort"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Install wraps system calls. It must precede the creation of the kernel.
func Install() {
	compat.WrapNamed(separateProtections, "mprotect")
	compat.WrapNamed(countBases, "sysinfo")
	compat.WrapNamed(recorded.prctl, "prctl")
}

// setReadOnly records whether the mapping of a copy-on-write pma is read-only.
//
// Such a pma is never writable, so gVisor would merge it with a neighbor whose mapping is. A write to the neighbor would then copy both,
// and make both writable. gVisor does not merge pmas whose huge differs, and otherwise uses that field only to choose how it frees pages.
func setReadOnly(p *pma, readOnly bool) { p.Huge = readOnly }

// separateProtections marks the pmas before mprotect can merge them, so that no other thread ever sees them merged.
func separateProtections(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		start := hostarch.UntaggedUserAddr(args[0].Pointer())
		end, ok := (start + hostarch.Addr(args[1].Uint64())).RoundUp()
		if !ok || end <= start || !start.IsPageAligned() {
			return call(t, n, args)
		}
		s := spaceOf(t.MemoryManager())
		serial := s.outerLock() // another mprotect would merge by marks that are not true yet
		serial.Lock()
		defer serial.Unlock()
		before := s.mark(s.mappedPrefix(hostarch.AddrRange{Start: start, End: end}), args[2].Int()&linux.PROT_WRITE == 0)
		result, control, err := call(t, n, args)
		if linuxerr.Equals(linuxerr.EPERM, err) { // the range is sealed, and nothing has changed
			for _, m := range before {
				s.mark(m.AddrRange, m.readOnly)
			}
		}
		return result, control, err
	}
}

// mappedPrefix returns the part of a range before its first unmapped page, at which mprotect stops.
func (s space) mappedPrefix(r hostarch.AddrRange) hostarch.AddrRange {
	hasGap := func(r hostarch.AddrRange) bool { return s.mm.VirtualMemorySizeRange(r) < uint64(r.Length()) }
	if !hasGap(r) {
		return r
	}
	prefix := func(pages int) hostarch.AddrRange {
		return hostarch.AddrRange{Start: r.Start, End: r.Start + hostarch.Addr(pages)*hostarch.MinPageSize}
	}
	return prefix(sort.Search(int(r.Length()/hostarch.MinPageSize), func(i int) bool { return hasGap(prefix(i + 1)) }))
}

type marked struct {
	hostarch.AddrRange
	readOnly bool
}

// mark calls setReadOnly for a range, and returns the marks that it has replaced.
func (s space) mark(r hostarch.AddrRange, readOnly bool) (before []marked) {
	s.Lock()
	defer s.Unlock()
	for seg := private.FirstPMA(s.pmas, r.Start); seg.Node != nil && private.PMARange(seg).Start < r.End; seg = private.NextPMA(seg) {
		if p := private.PMAAt(seg); p.Private && p.NeedCOW {
			seg = private.IsolatePMA(s.pmas, seg, r)
			before = append(before, marked{private.PMARange(seg), private.PMAAt(seg).Huge})
			setReadOnly(private.PMAAt(seg), readOnly)
		}
	}
	return before
}

// countBases subtracts the memory in bases from the free memory that sysinfo reports.
func countBases(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if used := Bytes(); err == nil && used > 0 {
			var info linux.Sysinfo
			if _, err = info.CopyIn(t, args[0].Pointer()); err == nil {
				info.FreeRAM -= min(info.FreeRAM, uint64(used))
				_, err = info.CopyOut(t, args[0].Pointer())
			}
		}
		return result, control, err
	}
}
