package mounts

import (
	"path"
	"reflect"
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor treats a watched file like an open one: a save fails if it has lost its name, and a restore if the name is gone. So a save first
// ends such watches, and a restore hides the watched files from gVisor and looks them up itself. The checkpoint's format is gVisor's.

// WithSavableWatches calls save, which writes a memory checkpoint. Preconditions: the kernel is paused.
func WithSavableWatches(save func() error) error {
	watched.Lock()
	defer watched.Unlock()
	began := time.Now()
	for _, m := range watched.mounts {
		m.use(m.prepareSave)
	}
	for _, m := range watched.mounts {
		for _, f := range m.onHost {
			defer m.feed.attachShadow(f)
			if f.fileType() == linux.S_IFDIR {
				defer f.stamp(began)()
			}
		}
	}
	return save()
}

func (m *watchedMount) prepareSave(ctx context.Context) {
	for id, f := range m.onHost {
		if m.feed.takeTouched(id) {
			f.revalidate(ctx) // or the restore would take the new time for an outside change
		}
	}
	m.deliver(ctx, true)
	for _, f := range m.files {
		f.detachShadow()
		for _, w := range f.watches() {
			if d := w.target(); d.isLost() {
				w.removeDeleted(ctx)
			}
		}
	}
	m.sweep(ctx)
	evictCached(ctx, m.fs) // gVisor overlooks the other hard links of a file that was watched
}

// isLost reports whether a dentry has no name, and no user for which gVisor would save it as a deleted file.
func (d dentry) isLost() bool {
	_, named := d.path()
	return !named && (!d.inUse() || !d.public().IsDead())
}

// loadedFile is a dentry of a checkpoint that is watched or idle, with its saved attributes.
type loadedFile struct {
	dentry

	name     string
	idle     bool
	modified int64
	size     uint64
	// savedAt is the stamp of a directory, or 0.
	savedAt int64
}

// filePath names a file in a mount.
type filePath struct {
	fs   *vfs.Filesystem
	name string
}

// loadedFiles is filled while a checkpoint loads, children first. Begin consumes it.
//
//nolint:gochecknoglobals // a sentry has one guest
var loadedFiles []loadedFile

// hideIdleFiles takes the idle dentries out of the tree that gVisor is about to reopen.
func hideIdleFiles(fs *vfs.Filesystem) {
	hidden := map[any]bool{}
	rootOf(fs).walkUp("", func(name string, d dentry, idle bool) {
		savedAt := d.takeStamp()
		if hidden[d.v] = idle; idle || d.public().Watches().Size() > 0 {
			loadedFiles = append(loadedFiles, loadedFile{
				dentry: d, name: name, idle: idle, modified: private.GoferModified.Of(d.inode()).Load(), size: private.GoferSize.Of(d.inode()).Load(),
				savedAt: savedAt,
			})
		}
		children := private.GoferChildren.Value(d.v)
		for base, child := range children.Seq2() {
			if hidden[child.Interface()] {
				children.SetMapIndex(base, reflect.Value{})
				if (dentry{child.Interface()}).isSyntheticFile() {
					*private.GoferSyntheticChildren.Of(d.v)--
				}
			}
		}
	})
}

// restoreWatches moves each loaded watch to the file that has its path now, and reports what has changed since the save.
func restoreWatches(k *kernel.Kernel) {
	watched.Lock()
	defer watched.Unlock()
	ctx, files := k.SupervisorContext(), loadedFiles
	loadedFiles = nil
	for _, f := range files {
		if f.idle && !f.isSyntheticFile() { // which has a reference already
			f.public().IncRef()
		}
	}
	for i := range files {
		f := &files[i]
		if f.idle = f.idle && (!f.isSyntheticFile() || !f.relink(ctx, f.name)); f.idle {
			k.VFS().InvalidateDentry(ctx, f.public()) // it is no mount point, so there is nothing to release
		}
	}
	restored := map[filePath]bool{}
	for _, f := range files {
		if len(f.watches()) > 0 && (f.idle || !f.isSyntheticFile()) {
			f.restore(ctx, k, restored)
			restored[filePath{f.filesystem(), f.name}] = true
		}
	}
	for _, f := range files {
		if f.idle {
			f.public().DecRef(ctx)
		}
	}
}

// restore handles one file. The files in restored have reported their own changes.
func (f *loadedFile) restore(ctx context.Context, k *kernel.Kernel, restored map[filePath]bool) {
	now, found := f.dentry, true
	if f.idle {
		if now, found = findFile(ctx, f.filesystem(), f.name); found {
			defer now.public().DecRef(ctx)
		}
	}
	same := found && now.fileType() == f.fileType()
	if same {
		f.reportChange(ctx, now)
	} else if f.notifyParent(ctx, linux.IN_DELETE, f.dentry); found {
		f.notifyParent(ctx, linux.IN_CREATE, now)
	}
	for _, w := range f.watches() {
		switch {
		case w.target() != f.dentry: // it was added through another hard link
		case same:
			w.moveTo(ctx, now)
			watched.track(k, now)
		default:
			w.removeDeleted(ctx)
		}
	}
	if same && f.savedAt != 0 && isShared(f.filesystem()) { // last, because the host reports the later edits
		now.reportEdits(ctx, f.savedAt, func(name string) bool { return restored[filePath{f.filesystem(), path.Join(f.name, name)}] })
	}
}

// reportChange does not compare inode numbers, because they change when a volume moves.
func (f *loadedFile) reportChange(ctx context.Context, now dentry) {
	modified := private.GoferModified.Of(now.inode()).Load() != f.modified
	switch {
	case !isShared(f.filesystem()): // the sentry's times were not the host's
	case f.isRegular() && (modified || private.GoferSize.Of(now.inode()).Load() != f.size):
		for _, mask := range []uint32{linux.IN_MODIFY, linux.IN_CLOSE_WRITE} {
			f.notifyParent(ctx, mask, now)
			f.notify(ctx, event{mask: mask})
		}
	case modified:
		f.notify(ctx, event{mask: linux.IN_ATTRIB | now.dirFlag()})
	}
}

func (f *loadedFile) notifyParent(ctx context.Context, mask uint32, subject dentry) {
	if parent, ok := f.parent(); ok {
		parent.notify(ctx, event{eventKey: eventKey{name: path.Base(f.name)}, mask: mask | subject.dirFlag()})
	}
}

func (d dentry) dirFlag() uint32 {
	if d.fileType() == linux.S_IFDIR {
		return linux.IN_ISDIR
	}
	return 0
}
