package mapped

import (
	"sync"

	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/usermem"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/lib/workingset"
)

// maxRecorded limits the pmas of a process during a recording. It is below the host's limit of mappings, see maxPMAs.
const maxRecorded = 60_000

// recording finds the working set of a process.
//
// It splits writable memory into copy-on-write pmas of one page. Each has a single reference, so at a write gVisor only makes it writable.
type recording struct {
	// mu is held during the system call. A save needs no lock, because no task runs.
	mu     sync.Mutex
	active bool
	space  space
	// relays pass requests to the process: PID 1 and the caller. They are small, and written all over.
	relays []*mm.MemoryManager
	// split are the pmas before they were split, and written is the result.
	split   []flatPMA
	written []bases.Extent
}

var recorded recording //nolint:gochecknoglobals // a sentry has one guest

func (r *recording) prctl(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if args[0].Int() != workingset.Option {
			return call(t, n, args)
		}
		if t.Credentials().EffectiveKUID != auth.RootKUID {
			return 0, nil, linuxerr.EPERM
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.active {
			r.stop(t)
		}
		if pid := kernel.ThreadID(args[1].Int()); pid != 0 {
			r.relays = []*mm.MemoryManager{managerOf(compat.Agent(t.Kernel()).Leader()), t.MemoryManager()}
			return 0, nil, r.start(managerOf(t.PIDNamespace().TaskWithID(pid)))
		}
		return 0, nil, nil
	}
}

func (r *recording) start(manager *mm.MemoryManager) error {
	if manager == nil {
		return linuxerr.ESRCH
	}
	s := spaceOf(manager)
	s.Lock()
	defer s.Unlock()
	if all := private.ExportPMAs(s.pmas); int64(len(all))+bases.Bytes(writableIn(all))/hostarch.MinPageSize > maxRecorded {
		return linuxerr.ENOMEM
	}
	r.active, r.space, r.split, r.written = true, s, nil, nil
	s.unmap()
	s.rewrite(func(out []flatPMA, p flatPMA) []flatPMA {
		if !writable(&p.Value) {
			return append(out, p)
		}
		r.split = append(r.split, p)
		setCopyOnWrite(&p.Value)
		for off := p.Value.Off; off < spanOf(p).End; off += hostarch.MinPageSize {
			out = append(out, partOf(p, bases.Span{Start: off, End: off + hostarch.MinPageSize}))
		}
		return out
	})
	return nil
}

func (r *recording) stop(t *kernel.Task) {
	s := r.space
	if r.active = false; !s.mm.IncUsers() { // the process has exited
		return
	}
	defer s.mm.DecUsers(t)
	r.written = bridgeGaps(bases.Union(writableIn(s.export())))
	for _, p := range r.split {
		// This makes the other pages writable too. It fails if the process has unmapped or protected them.
		_, _ = s.mm.EnsurePMAsExist(t, addrOf(p), p.End-p.Start, usermem.IOOpts{})
	}
	s.Lock()
	defer s.Unlock()
	s.rewrite(mergeWritable)
}

// workingSet returns the recorded pages that the process can still write, or nil.
func (r *recording) workingSet() *bases.WorkingSet {
	if len(r.written) == 0 {
		return nil
	}
	var pages []bases.Extent
	for _, relay := range r.relays {
		if relay != nil && relay != r.space.mm {
			pages = append(pages, writableIn(spaceOf(relay).export())...)
		}
	}
	var regions []bases.Region
	for _, p := range r.space.export() {
		if found, _ := bases.Partition([]bases.Extent{{Span: spanOf(p)}}, r.written); len(found) > 0 && writable(&p.Value) {
			pages, regions = append(pages, found...), append(regions, regionOf(p))
		}
	}
	return bases.NewWorkingSet(bases.Union(pages), regions)
}

// bridgeGaps joins sorted extents that are one page apart. Copying that page is faster than mapping it.
func bridgeGaps(extents []bases.Extent) []bases.Extent {
	for i := 1; i < len(extents); i++ {
		if extents[i].Start-extents[i-1].End == hostarch.MinPageSize {
			extents[i].Start = extents[i-1].End
		}
	}
	return bases.Union(extents)
}

func writableIn(all []flatPMA) (extents []bases.Extent) {
	for _, p := range all {
		if writable(&p.Value) {
			extents = append(extents, bases.Extent{Span: spanOf(p)})
		}
	}
	return extents
}

// mergeWritable appends p, or extends the last pma if p continues it.
func mergeWritable(out []flatPMA, p flatPMA) []flatPMA {
	if n := len(out) - 1; n >= 0 && writable(&p.Value) && out[n].End == p.Start && partOf(out[n], spanOf(p)) == p {
		out[n].End = p.End
		return out
	}
	return append(out, p)
}
