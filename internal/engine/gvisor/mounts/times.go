package mounts

import (
	stdcontext "context"

	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/ktime"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// mappedFile wraps a dentry in shared mappings. A write through them advances the times on the host, but not those that the sentry caches.
//
// It is used as a value, because futexes require that all mappings of a file are equal.
type mappedFile struct{ memmap.Mappable } //nolint:recvcheck // loading needs a pointer

// volumeFile wraps an open regular file, so that its mappings use mappedFile.
type volumeFile struct {
	vfs.FileDescriptionImpl // gVisor's

	file *vfs.FileDescription // whose implementation this is
}

func trackMappings(file *vfs.FileDescription) {
	if private.GoferRegularFile.In(file.Impl()) {
		*private.FileImpl.Of(file) = &volumeFile{FileDescriptionImpl: file.Impl(), file: file}
	}
}

// Locks returns the locks of the wrapped implementation.
func (f *volumeFile) Locks() *vfs.FileLocks {
	return f.FileDescriptionImpl.(interface{ Locks() *vfs.FileLocks }).Locks() //nolint:errcheck // a regular file has them
}

// Sync implements vfs.FileDescriptionImpl.
func (f *volumeFile) Sync(ctx context.Context, opts vfs.SyncOptions) error {
	f.protectMappings()
	return f.FileDescriptionImpl.Sync(ctx, opts)
}

// ConfigureMMap implements vfs.FileDescriptionImpl.
func (f *volumeFile) ConfigureMMap(ctx context.Context, opts *memmap.MMapOpts) error {
	err := f.FileDescriptionImpl.ConfigureMMap(ctx, opts)
	if err == nil && !opts.Private && private.GoferInode.In(opts.Mappable) {
		opts.Mappable = mappedFile{opts.Mappable}
	}
	return err
}

// Translate implements memmap.Mappable. Pages are read-only until a write faults.
func (m mappedFile) Translate(ctx context.Context, required, optional memmap.MappableRange, at hostarch.AccessType) ([]memmap.Translation, error) {
	all, err := m.Mappable.Translate(ctx, required, optional, at)
	for i := range all {
		all[i].Perms.Write = all[i].Perms.Write && at.Write
	}
	if clock := ktime.RealtimeClockFromContext(ctx); at.Write && len(all) > 0 && clock != nil {
		node, now := private.GoferInode.Get(m.Mappable), clock.Now().Nanoseconds()
		private.GoferModified.Of(node).Store(now)
		private.GoferChanged.Of(node).Store(now)
	}
	return all, err
}

// protectMappings makes the next write through each mapping fault, if the sentry caches the file's times.
func (f *volumeFile) protectMappings() {
	if isShared(f.file.Mount().Filesystem()) {
		return
	}
	node := private.GoferInode.Get(f.file.Dentry().Impl())
	mu := private.GoferMapsMu.Of(node)
	mu.Lock()
	defer mu.Unlock()
	for seg := private.GoferMappings.Of(node).FirstSegment(); seg.Ok(); seg = seg.NextSegment() {
		for m := range seg.Value() {
			if m.Writable {
				m.MappingSpace.Invalidate(m.AddrRange, memmap.InvalidateOpts{})
			}
		}
	}
}

// StateTypeName implements state.Type.
func (*mappedFile) StateTypeName() string { return "cloister.mappedFile" }

// StateFields implements state.Type.
func (*mappedFile) StateFields() []string { return []string{"dentry"} }

// StateSave implements state.SaverLoader.
func (m *mappedFile) StateSave(to state.Sink) { to.Save(0, &m.Mappable) }

// StateLoad implements state.SaverLoader.
func (m *mappedFile) StateLoad(_ stdcontext.Context, from state.Source) { from.Load(0, &m.Mappable) }

// StateTypeName implements state.Type.
func (*volumeFile) StateTypeName() string { return "cloister.volumeFile" }

// StateFields implements state.Type.
func (*volumeFile) StateFields() []string { return []string{"impl", "file"} }

// StateSave implements state.SaverLoader.
func (f *volumeFile) StateSave(to state.Sink) {
	to.Save(0, &f.FileDescriptionImpl)
	to.Save(1, &f.file)
}

// StateLoad implements state.SaverLoader.
func (f *volumeFile) StateLoad(_ stdcontext.Context, from state.Source) {
	from.Load(0, &f.FileDescriptionImpl)
	from.Load(1, &f.file)
}
