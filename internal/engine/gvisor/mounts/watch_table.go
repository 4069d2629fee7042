package mounts

import (
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

const (
	// maxUnread is how many outside events an inotify instance gets before it must have emptied its queue. It is Linux's default limit.
	maxUnread = 16384
	// minSweep is the number of files from which a mount forgets those that are no longer watched.
	minSweep = 64
)

// watched has the mounts in which the guest watches files. Its mutex guards all their fields, and precedes gVisor's locks. A task may wait
// for it, so pause the kernel first.
//
//nolint:gochecknoglobals // a sentry has one guest
var watched = watchTable{mounts: map[*vfs.Filesystem]*watchedMount{}}

type watchTable struct {
	sync.Mutex

	mounts map[*vfs.Filesystem]*watchedMount
}

// watchedMount holds no reference to its file system or its dentries.
type watchedMount struct {
	kernel *kernel.Kernel
	fs     *vfs.Filesystem
	files  map[*vfs.Watches]*watchedFile
	// sweepAt is the number of files at which the next sweep is due.
	sweepAt int
	// feed is nil if the mount gets no outside events. onHost has the files by the host's watch descriptor.
	feed   *feed
	onHost map[int32]*watchedFile
	unread map[*vfs.Inotify]int
}

type watchedFile struct {
	dentry

	hostID int32 // 0 if the host does not watch it
	// isParent means that it contains a watched directory. The host reports the removal of that only here, while the sentry has it open.
	isParent bool
}

// installWatches records the guest's watches in mounts. gVisor destroys the dentry of a file that is removed from outside, and then nothing
// but their owners leads to its watches.
func installWatches() {
	compat.WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			id, control, err := call(t, n, args)
			if err == nil && inUse.Load() {
				trackWatch(t, args[0].Int(), int32(id)) //nolint:gosec // a watch descriptor
			}
			return id, control, err
		}
	}, "inotify_add_watch")
}

func trackWatch(t *kernel.Task, fd, id int32) {
	file := t.GetFile(fd)
	if file == nil {
		return
	}
	defer file.DecRef(t)
	owner, ok := file.Impl().(*vfs.Inotify)
	if !ok {
		return
	}
	watched.Lock()
	defer watched.Unlock()
	mu := private.InotifyMu.Locker(owner)
	mu.Lock()
	w := watch{(*private.InotifyWatches.Of(owner))[id]}
	mu.Unlock()
	if w.Watch != nil && private.GoferInode.In(w.target().v) {
		watched.track(t.Kernel(), w.target())
	}
}

// track records a watched file. The caller holds the mutex.
func (t *watchTable) track(k *kernel.Kernel, d dentry) {
	fs := d.filesystem()
	m := t.mounts[fs]
	if m == nil {
		m = &watchedMount{kernel: k, fs: fs, files: map[*vfs.Watches]*watchedFile{}, onHost: map[int32]*watchedFile{}, unread: map[*vfs.Inotify]int{}}
		t.mounts[fs] = m
	}
	f, isNew := m.add(d)
	m.use(func(ctx context.Context) {
		if len(m.files) > max(m.sweepAt, minSweep) {
			defer m.sweep(ctx)
		}
		if !isShared(fs) || !d.acquire() {
			return
		}
		defer d.public().DecRef(ctx)
		if isNew {
			m.watchOnHost(ctx, f)
		}
		if dir, ok := f.watchedParent(); ok && dir.acquire() {
			defer dir.public().DecRef(ctx)
			parent, isNew := m.add(dir)
			if parent.isParent = true; isNew {
				m.watchOnHost(ctx, parent)
			}
		}
	})
}

// add returns the entry of a file.
func (m *watchedMount) add(d dentry) (f *watchedFile, isNew bool) {
	if f = m.files[d.public().Watches()]; f != nil {
		f.dentry = d
		return f, false
	}
	f = &watchedFile{dentry: d}
	m.files[d.public().Watches()] = f
	return f, true
}

// watchedParent returns the directory that the host must watch for the removal of f, if f is a directory that the guest watches.
func (f *watchedFile) watchedParent() (dentry, bool) {
	if f.hostID == 0 || f.fileType() != linux.S_IFDIR || len(f.watches()) == 0 {
		return dentry{}, false
	}
	return f.parent()
}

// use calls do with a reference to the file system. If the guest has unmounted that, it ends the watches instead.
func (m *watchedMount) use(do func(context.Context)) {
	ctx := m.kernel.SupervisorContext()
	if !m.fs.TryIncRef() {
		for _, f := range m.files {
			f.acquire() // gVisor has closed its host files, and must not destroy it as well
			for _, w := range f.watches() {
				w.target().acquire()
			}
			f.hostID = 0
		}
		m.close(ctx)
		return
	}
	defer m.fs.DecRef(ctx)
	do(ctx)
}

// watchOnHost subscribes to the outside changes of a file. If that fails, the guest still sees its own.
func (m *watchedMount) watchOnHost(ctx context.Context, f *watchedFile) {
	if m.feed == nil {
		m.feed = openFeed(m.fs, func() {
			watched.Lock()
			defer watched.Unlock()
			m.use(func(ctx context.Context) { m.deliver(ctx, false) })
		})
	}
	if m.feed == nil {
		return
	}
	if f.hostID = addHostWatch(ctx, f.dentry); f.hostID == 0 {
		return
	}
	if old := m.onHost[f.hostID]; old != nil { // the file was renamed from outside
		for _, w := range old.watches() {
			w.moveTo(ctx, f.dentry)
		}
		old.hostID = 0
		m.forget(ctx, old)
	}
	m.onHost[f.hostID] = f
	m.feed.attachShadow(f)
}

// sweep forgets the files whose watches the guest has removed.
func (m *watchedMount) sweep(ctx context.Context) {
	parents := map[*vfs.Watches]bool{}
	for _, f := range m.files {
		if dir, ok := f.watchedParent(); ok {
			parents[dir.public().Watches()] = true
		}
	}
	for key, f := range m.files {
		if f.isParent = parents[key]; !f.isParent && len(f.watches()) == 0 {
			m.forget(ctx, f)
		}
	}
	m.sweepAt = len(m.files) + len(m.files)/4
}

func (m *watchedMount) forget(ctx context.Context, f *watchedFile) {
	delete(m.files, f.public().Watches())
	f.detachShadow()
	if f.hostID != 0 {
		m.feed.takeTouched(f.hostID)
		delete(m.onHost, f.hostID)
		removeHostWatch(ctx, m.fs, f.hostID)
	}
	f.public().OnZeroWatches(ctx)
}

// close ends all watches, as an unmount does.
func (m *watchedMount) close(ctx context.Context) {
	for _, f := range m.files {
		for _, w := range f.watches() {
			private.QueueInotifyEvent(w.owner(), private.NewInotifyEvent(w.id(), "", linux.IN_UNMOUNT, 0))
			w.remove(ctx)
		}
		m.forget(ctx, f)
	}
	if m.feed != nil {
		m.feed.close()
	}
	m.feed = nil
	delete(watched.mounts, m.fs)
}

// deliver passes the outside events that are due, or all, to the guest.
func (m *watchedMount) deliver(ctx context.Context, all bool) {
	if m.feed == nil {
		return
	}
	changed := map[*watchedFile]struct{}{}
	for _, e := range m.feed.take(all) {
		if e.mask&linux.IN_Q_OVERFLOW != 0 {
			m.overflowAll()
		} else if f := m.onHost[e.id]; f != nil {
			m.deliverTo(ctx, f, e)
			changed[f] = struct{}{}
		}
	}
	// The host reports a deletion only once the file is closed, which invalidating its dentry does.
	for f := range changed {
		f.revalidate(ctx)
	}
	for owner := range m.unread {
		if owner.Readiness(waiter.ReadableEvents) == 0 {
			delete(m.unread, owner)
		}
	}
}

func (m *watchedMount) deliverTo(ctx context.Context, f *watchedFile, e event) {
	list, ended := f.watches(), e.mask&linux.IN_IGNORED != 0
	for _, w := range list {
		if ended {
			w.remove(ctx)
		} else if private.WatchMask.Of(w.Watch).Load()&e.mask != 0 && m.admit(w.owner()) {
			w.notify(ctx, e)
		}
	}
	if ended || len(list) == 0 && !f.isParent {
		m.forget(ctx, f)
	}
	if child, ok := f.child(e.name); ok && e.mask&(linux.IN_DELETE|linux.IN_MOVED_TO) != 0 {
		child.revalidate(ctx)
	}
}

// admit counts an event for an inotify instance, or reports an overflow to it. gVisor's queues have no limit.
func (m *watchedMount) admit(owner *vfs.Inotify) bool {
	if owner.Readiness(waiter.ReadableEvents) == 0 {
		m.unread[owner] = 0
	}
	if m.unread[owner] >= maxUnread {
		overflow(owner)
		return false
	}
	m.unread[owner]++
	return true
}

func (m *watchedMount) overflowAll() {
	for _, f := range m.files {
		for _, w := range f.watches() {
			overflow(w.owner())
		}
	}
}

// overflow reports that events were lost. gVisor merges repetitions.
func overflow(owner *vfs.Inotify) {
	private.QueueInotifyEvent(owner, private.NewInotifyEvent(-1, "", linux.IN_Q_OVERFLOW, 0))
}
