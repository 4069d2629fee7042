package filedata

import (
	stdcontext "context"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// trackedFile stands between a dentry of the overlay and its content. It maps pages read-only until a write faults, as Linux does. One
// fault makes many pages writable, so the times advance again when these are flushed or unmapped.
type trackedFile struct {
	memmap.Mappable

	// mu follows gVisor's locks.
	mu      sync.Mutex
	dirty   memmap.MappableRange // contains all writable pages
	touched int64                // the time of the last write fault
}

// Translate implements memmap.Mappable.
func (f *trackedFile) Translate(ctx context.Context, required, optional memmap.MappableRange, at hostarch.AccessType) ([]memmap.Translation, error) {
	all, err := f.Mappable.Translate(ctx, required, optional, at)
	if !at.Write || len(all) == 0 {
		for i := range all {
			all[i].Perms.Write = false
		}
		return all, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.dirty.Length() == 0 {
		f.dirty = all[0].Source
	}
	f.dirty.Start, f.dirty.End = min(f.dirty.Start, all[0].Source.Start), max(f.dirty.End, all[len(all)-1].Source.End)
	f.touched = content{f.Mappable}.touch()
	return all, err
}

// RemoveMapping implements memmap.Mappable. It also runs at exit and exec.
func (f *trackedFile) RemoveMapping(ctx context.Context, space memmap.MappingSpace, r hostarch.AddrRange, offset uint64, writable bool) {
	f.Mappable.RemoveMapping(ctx, space, r, offset, writable)
	if writable {
		f.flush()
	}
}

// flush accounts for the writes since the last fault, and makes the next write fault. A time that the guest has set since then remains.
func (f *trackedFile) flush() {
	c := content{f.Mappable}
	f.mu.Lock()
	dirty := f.dirty
	f.dirty = memmap.MappableRange{}
	if dirty.Length() > 0 && private.ContentModified.Of(c.file).Load() == f.touched {
		c.touch()
	}
	f.mu.Unlock()
	c.invalidate(dirty)
}

// StateTypeName implements state.Type.
func (*trackedFile) StateTypeName() string { return "cloister.trackedFile" }

// StateFields implements state.Type.
func (*trackedFile) StateFields() []string { return []string{"content", "start", "end", "touched"} }

func (f *trackedFile) saved() []any {
	return []any{&f.Mappable, &f.dirty.Start, &f.dirty.End, &f.touched}
}

// StateSave implements state.SaverLoader.
func (f *trackedFile) StateSave(to state.Sink) {
	for i, field := range f.saved() {
		to.Save(i, field)
	}
}

// StateLoad implements state.SaverLoader.
func (f *trackedFile) StateLoad(_ stdcontext.Context, from state.Source) {
	for i, field := range f.saved() {
		from.Load(i, field)
	}
}

// trackWrites wraps mmap. It ignores the protection, which mprotect can change.
func trackWrites(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if args[3].Int()&(linux.MAP_SHARED|linux.MAP_ANONYMOUS) != linux.MAP_SHARED {
			return call(t, n, args)
		}
		if file := t.GetFile(args[4].Int()); file != nil {
			track(t, file)
			file.DecRef(t)
		}
		return call(t, n, args)
	}
}

func track(t *kernel.Task, file *vfs.FileDescription) {
	var opts memmap.MMapOpts
	if _, ok := contentOf(file.Dentry()); !ok || !file.IsWritable() || file.ConfigureMMap(t, &opts) != nil { // sets OverlayMappable
		return
	}
	opts.MappingIdentity.DecRef(t)
	dentry := innermost(file.Dentry().Impl())
	mapsMu, dataMu := private.OverlayMapsMu.Locker(dentry), private.OverlayDataMu.Locker(dentry)
	mapsMu.Lock()
	defer mapsMu.Unlock()
	dataMu.Lock()
	defer dataMu.Unlock()
	if inner := private.OverlayMappable.Of(dentry); private.ContentPages.In(*inner) {
		*inner = &trackedFile{Mappable: *inner}
	}
}

// flushMapping wraps msync. It flushes the file at the start of the range.
func flushMapping(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if key, err := t.MemoryManager().GetSharedFutexKey(t, args[0].Pointer().RoundDown()); err == nil && key.MappingIdentity != nil {
			flushDentry(key.Mappable)
			key.MappingIdentity.DecRef(t)
		}
		return call(t, n, args)
	}
}

func flushFile(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if file := t.GetFile(args[0].Int()); file != nil {
			flushDentry(file.Dentry().Impl())
			file.DecRef(t)
		}
		return call(t, n, args)
	}
}

func flushDentry(dentry any) {
	if dentry = innermost(dentry); !private.OverlayMappable.In(dentry) {
		return
	}
	mu := private.OverlayMapsMu.Locker(dentry)
	mu.Lock()
	defer mu.Unlock()
	if f, ok := (*private.OverlayMappable.Of(dentry)).(*trackedFile); ok {
		f.flush()
	}
}
