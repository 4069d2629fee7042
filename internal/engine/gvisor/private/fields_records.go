package private

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync/atomic"
	"unsafe"

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/fsutil"
	"gvisor.dev/gvisor/pkg/sentry/usage"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/sentry/vfs/memxattr"
	"gvisor.dev/gvisor/pkg/state"
)

const (
	tmpfsRegular = "pkg/sentry/fsimpl/tmpfs.regularFile"
	tmpfsSymlink = "pkg/sentry/fsimpl/tmpfs.symlink"
)

// What package packed needs to replace the objects of a tmpfs, and to create them again.
//
//nolint:gochecknoglobals // declarations
var (
	MountFilesystem  = field[*vfs.Filesystem]("pkg/sentry/vfs.Mount", "fs")
	OverlayDirInosMu = opaque(overlayFS, "dirInoCacheMu", "dirInoCacheMutex")
	OverlayListing   = field[[]vfs.Dirent](overlayDentry, "dirents")

	TmpfsMu       = opaque(tmpfsFS, "mu", "filesystemRWMutex")
	TmpfsUsage    = field[usage.MemoryKind](tmpfsFS, "usage")
	TmpfsHuge     = field[bool](tmpfsFS, "huge")
	TmpfsWhiteout = mirrored[unsafe.Pointer](tmpfsFS, "ovlWhiteout", "*deviceFile")

	DentryName     = field[string](tmpfsDentry, "name")
	DentryParent   = mirrored[unsafe.Pointer](tmpfsDentry, "parent", "atomic.Pointer[dentry]")
	DentryNext     = mirrored[unsafe.Pointer](tmpfsDentry, "dentryEntry.next", "*dentry")
	DentryPrevious = mirrored[unsafe.Pointer](tmpfsDentry, "dentryEntry.prev", "*dentry")
	DentryInode    = mirrored[unsafe.Pointer](tmpfsDentry, "inode", "*inode")

	InodeTmpfs      = mirrored[unsafe.Pointer](tmpfsInode, "fs", "*filesystem")
	InodeRefs       = field[atomicbitops.Int64](tmpfsInode, "refs.refCount")
	InodeLinks      = field[atomicbitops.Uint32](tmpfsInode, "nlink")
	InodeUID        = field[atomicbitops.Uint32](tmpfsInode, "uid")
	InodeGID        = field[atomicbitops.Uint32](tmpfsInode, "gid")
	InodeBirth      = field[atomicbitops.Int64](tmpfsInode, "btime")
	InodeChanged    = field[atomicbitops.Int64](tmpfsInode, "ctime")
	InodeAccessed   = field[atomicbitops.Int64](tmpfsInode, "atime")
	InodeModified   = field[atomicbitops.Int64](tmpfsInode, "mtime")
	InodeXattrs     = field[memxattr.SimpleExtendedAttributes](tmpfsInode, "xattrs")
	InodeAccessACL  = field[atomic.Pointer[vfs.PosixACL]](tmpfsInode, "accessACL")
	InodeDefaultACL = field[atomic.Pointer[vfs.PosixACL]](tmpfsInode, "defaultACL")

	DirectoryInode  = opaque(tmpfsDirectory, "inode", "inode")
	DirectoryCount  = field[atomicbitops.Int64](tmpfsDirectory, "numChildren")
	DirectoryByName = mirrored[map[string]unsafe.Pointer](tmpfsDirectory, "childMap", "map[string]*dentry")
	DirectoryFirst  = mirrored[unsafe.Pointer](tmpfsDirectory, "childList.head", "*dentry")
	DirectoryLast   = mirrored[unsafe.Pointer](tmpfsDirectory, "childList.tail", "*dentry")

	RegularSize   = field[atomicbitops.Uint64](tmpfsRegular, "size")
	RegularData   = field[fsutil.FileRangeSet](tmpfsRegular, "data")
	RegularSeals  = field[uint32](tmpfsRegular, "seals")
	RegularUsage  = field[usage.MemoryKind](tmpfsRegular, "memoryUsageKind")
	RegularHuge   = field[bool](tmpfsRegular, "huge")
	SymlinkTarget = field[string](tmpfsSymlink, "target")
)

// savedFields are the fields that gVisor saves of the structs that records replace. A record would silently lose a new one.
//
//nolint:gochecknoglobals // constant
var savedFields = map[string]string{
	tmpfsDentry:    "vfsd parent name dentryEntry inode",
	tmpfsInode:     "fs refs xattrs mode accessACL defaultACL nlink uid gid ino atime btime ctime mtime locks writeCount watches landlock impl",
	tmpfsDirectory: "dentry inode childMap numChildren childList",
	tmpfsRegular:   "inode memoryUsageKind mappings writableMappingPages data seals initiallyUnlinked memfd huge size",
	tmpfsSymlink:   "inode target",
}

// BindTmpfs is Bind for a tmpfs and one of its files, whose struct it returns. It also checks savedFields, and that the first of them has
// the address of its struct.
func BindTmpfs(fs *vfs.Filesystem, d *vfs.Dentry) (file any, err error) {
	if err := errors.Join(Bind(fs.Impl()), bindSaved(d.Impl())); err != nil {
		return nil, err
	}
	inode := TmpfsInode.Get(d.Impl())
	if err := bindSaved(inode); err != nil {
		return nil, err
	}
	file = *InodeImpl.Of(inode)
	return file, bindSaved(file)
}

func bindSaved(owner any) error {
	saved, ok := owner.(state.Type)
	if !ok {
		return fmt.Errorf("gVisor does not save %T", owner)
	}
	got, want := saved.StateFields(), savedFields[saved.StateTypeName()]
	if strings.Join(got, " ") != want || len(got) == 0 || reflect.TypeOf(owner).Elem().Field(0).Name != got[0] {
		return fmt.Errorf("%T saves the fields %q, but records cover %q", owner, got, want)
	}
	return Bind(owner)
}
