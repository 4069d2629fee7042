package private

import (
	"unsafe"

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/lisafs"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/sync"
)

const (
	inotify  = "pkg/sentry/vfs.Inotify"
	watchSet = "pkg/sentry/vfs.Watches"
	watch    = "pkg/sentry/vfs.Watch"
)

// The inotify watches on a volume's files.
//
//nolint:gochecknoglobals // declarations
var (
	InotifyID      = field[uint64](inotify, "id")
	InotifyMu      = opaque(inotify, "mu", "inotifyMutex")
	InotifyWatches = field[map[int32]*vfs.Watch](inotify, "watches")
	WatchesMu      = field[sync.RWMutex](watchSet, "mu")
	WatchesByOwner = field[map[uint64]*vfs.Watch](watchSet, "ws")
	WatchOwner     = field[*vfs.Inotify](watch, "owner")
	WatchID        = field[int32](watch, "wd")
	WatchTarget    = field[*vfs.Dentry](watch, "target")
	WatchMask      = field[atomicbitops.Uint32](watch, "mask")

	GoferPublicFS          = field[vfs.Filesystem](goferFS, "vfsfs")
	GoferRenameMu          = field[sync.RWMutex](goferFS, "renameMu")
	GoferName              = field[string](goferDentry, "name")
	GoferParent            = opaque(goferDentry, "parent", "atomic.Pointer[dentry]")
	GoferSyntheticChildren = field[int](goferDentry, "syntheticChildren")
	GoferFS                = opaque(goferInode, "fs", "*filesystem")
	GoferImpl              = field[any](goferInode, "impl")
	GoferControlFD         = field[lisafs.ClientFD]("pkg/sentry/fsimpl/gofer.lisafsInode", "controlFD")
)

// NewInotifyEvent creates an event for QueueInotifyEvent.
//
//go:linkname NewInotifyEvent gvisor.dev/gvisor/pkg/sentry/vfs.newEvent
func NewInotifyEvent(wd int32, name string, events, cookie uint32) *vfs.Event

// QueueInotifyEvent queues an event, whatever the mask of its watch.
//
//go:linkname QueueInotifyEvent gvisor.dev/gvisor/pkg/sentry/vfs.(*Inotify).queueEvent
func QueueInotifyEvent(i *vfs.Inotify, e *vfs.Event)

// CacheGoferChild enters a dentry in a directory, and makes that its parent.
//
//go:linkname CacheGoferChild gvisor.dev/gvisor/pkg/sentry/fsimpl/gofer.(*dentry).cacheNewChildLocked
func CacheGoferChild(dir, child unsafe.Pointer, name string)
