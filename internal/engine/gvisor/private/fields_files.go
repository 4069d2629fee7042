package private

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/fsutil"
	"gvisor.dev/gvisor/pkg/sentry/ktime"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/sync"
)

const tmpfsContent = "pkg/sentry/fsimpl/tmpfs.regularFile"

// The content of a written file.
//
//nolint:gochecknoglobals // declarations
var (
	ContentFS       = opaque(tmpfsContent, "inode.fs", "*filesystem")
	ContentInodeMu  = opaque(tmpfsContent, "inode.mu", "inodeMutex")
	ContentModified = field[atomicbitops.Int64](tmpfsContent, "inode.mtime")
	ContentChanged  = field[atomicbitops.Int64](tmpfsContent, "inode.ctime")
	ContentMapsMu   = field[sync.Mutex](tmpfsContent, "mapsMu")
	ContentMappings = field[memmap.MappingSet](tmpfsContent, "mappings")
	ContentPagesMu  = field[sync.RWMutex](tmpfsContent, "dataMu")
	ContentPages    = field[fsutil.FileRangeSet](tmpfsContent, "data")
	ContentSize     = field[atomicbitops.Uint64](tmpfsContent, "size")
	ContentClock    = field[ktime.Clock](tmpfsFS, "clock")
	ContentStore    = field[*pgalloc.MemoryFile](tmpfsFS, "mf")

	OverlayMapsMu   = opaque(overlayDentry, "mapsMu", "mapsMutex")
	OverlayDataMu   = opaque(overlayDentry, "dataMu", "dataRWMutex")
	OverlayMappable = field[memmap.Mappable](overlayDentry, "wrappedMappable")
)

// The attributes that hard links share, and the overlay's copy of them for each name.
//
//nolint:gochecknoglobals // declarations
var (
	LinkedNames = field[atomicbitops.Uint32](tmpfsInode, "nlink")
	LinkedRefs  = opaque(tmpfsInode, "refs", "inodeRefs")
	LinkedUID   = field[atomicbitops.Uint32](tmpfsInode, "uid")
	LinkedGID   = field[atomicbitops.Uint32](tmpfsInode, "gid")
	LinkedACL   = field[atomic.Pointer[vfs.PosixACL]](tmpfsInode, "accessACL")

	NamesMu = opaque(overlayFS, "renameMu", "renameRWMutex")
	NameMu  = field[sync.RWMutex](overlayDentry, "copyMu")
	NameUID = field[atomicbitops.Uint32](overlayDentry, "uid")
	NameGID = field[atomicbitops.Uint32](overlayDentry, "gid")
	NameACL = field[atomic.Pointer[vfs.PosixACL]](overlayDentry, "accessACL")
)

// The cached times and the mappings of a volume's file.
//
//nolint:gochecknoglobals // declarations
var (
	GoferModified = field[atomicbitops.Int64](goferInode, "mtime")
	GoferChanged  = field[atomicbitops.Int64](goferInode, "ctime")
	GoferMapsMu   = field[sync.Mutex](goferInode, "mapsMu")
	GoferMappings = field[memmap.MappingSet](goferInode, "mappings")
)
