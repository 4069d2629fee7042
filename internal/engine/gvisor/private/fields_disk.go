package private

import (
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

const (
	overlayFS      = "pkg/sentry/fsimpl/overlay.filesystem"
	overlayDentry  = "pkg/sentry/fsimpl/overlay.dentry"
	tmpfsFS        = "pkg/sentry/fsimpl/tmpfs.filesystem"
	tmpfsDentry    = "pkg/sentry/fsimpl/tmpfs.dentry"
	tmpfsInode     = "pkg/sentry/fsimpl/tmpfs.inode"
	tmpfsDirectory = "pkg/sentry/fsimpl/tmpfs.directory"
)

// Device has the layout of the overlay's layerDevNumber.
type Device struct{ Major, Minor uint32 }

// DirKey has the layout of the overlay's layerDevNoAndIno.
type DirKey struct {
	LayerDevNumber Device
	Ino            uint64
}

// The overlay.
//
//nolint:gochecknoglobals // declarations
var (
	OverlayOptions      = field[overlay.FilesystemOptions](overlayFS, "opts")
	OverlayDevice       = field[uint32](overlayFS, "dirDevMinor")
	OverlayLastDirIno   = field[uint64](overlayFS, "lastDirIno")
	OverlayLowerDevices = mirrored[map[Device]uint32](overlayFS, "lowerDevMinors", "map[layerDevNumber]uint32")
	OverlayDirInos      = mirrored[map[DirKey]uint64](overlayFS, "dirInoCache", "map[layerDevNoAndIno]uint64")

	OverlayMode     = field[atomicbitops.Uint32](overlayDentry, "mode")
	OverlayIno      = field[atomicbitops.Uint64](overlayDentry, "ino")
	OverlayMinor    = field[atomicbitops.Uint32](overlayDentry, "devMinor")
	OverlayCopiedUp = field[atomicbitops.Uint32](overlayDentry, "copiedUp")
	OverlayUpper    = field[vfs.VirtualDentry](overlayDentry, "upperVD")
	OverlayLowers   = field[[]vfs.VirtualDentry](overlayDentry, "lowerVDs")
	OverlayChildren = opaque(overlayDentry, "children", "map[string]*dentry")
)

// The tmpfs.
//
//nolint:gochecknoglobals // declarations
var (
	TmpfsDevice     = field[uint32](tmpfsFS, "devMinor")
	TmpfsLastIno    = field[atomicbitops.Uint64](tmpfsFS, "nextInoMinusOne")
	TmpfsMaxInodes  = field[uint64](tmpfsFS, "maxInodes")
	TmpfsInodesUsed = field[atomicbitops.Uint64](tmpfsFS, "inodesUsed")
	TmpfsMaxPages   = field[uint64](tmpfsFS, "maxSizeInPages")
	TmpfsPagesUsed  = field[atomicbitops.Uint64](tmpfsFS, "pagesUsed")
	TmpfsExactTimes = field[bool](tmpfsFS, "tarNanosecondTimestamps")

	TmpfsInode    = opaque(tmpfsDentry, "inode", "*inode")
	TmpfsChildren = opaque(tmpfsDirectory, "childMap", "map[string]*dentry")

	InodeMode = field[atomicbitops.Uint32](tmpfsInode, "mode")
	InodeIno  = field[uint64](tmpfsInode, "ino")
	InodeImpl = field[any](tmpfsInode, "impl")
)
