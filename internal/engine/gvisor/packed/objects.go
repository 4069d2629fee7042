package packed

import (
	"path"
	"reflect"
	"slices"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// ptr points to one of tmpfs's structs. A file, a symbolic link and their inode have one address, as have a directory and its dentry.
type ptr = unsafe.Pointer

// layout has the types of tmpfs's structs. The functions in this file require that newLayout has succeeded.
type layout struct{ dentry, directory, file, symlink objectType }

type objectType struct {
	reflect.Type
	heapBytes int64
}

// newLayout returns an error unless gVisor's tmpfs has exactly the fields that records cover.
func newLayout(ctx context.Context, v *vfs.VirtualFilesystem) (*layout, error) {
	l := &layout{}
	for kind, t := range map[uint16]*objectType{linux.S_IFDIR: &l.directory, linux.S_IFREG: &l.file, linux.S_IFLNK: &l.symlink} {
		opts := vfs.GetFilesystemOptions{InternalData: tmpfs.FilesystemOpts{RootFileType: kind}}
		fs, root, err := tmpfs.FilesystemType{}.GetFilesystem(ctx, v, auth.NewAnonymousCredentials(), "", opts)
		if err != nil {
			return nil, err
		}
		defer fs.DecRef(ctx)
		object, err := private.BindTmpfs(fs, root)
		if err != nil {
			return nil, err
		}
		*t, l.dentry = typeOf(object), typeOf(root.Impl())
	}
	return l, nil
}

func typeOf(object any) objectType {
	t := reflect.TypeOf(object).Elem()
	return objectType{t, int64(cap(slices.Grow([]byte(nil), int(t.Size()))))} //nolint:gosec // the allocator rounds sizes up
}

func (l *layout) objectFor(e *entry) objectType {
	switch e.fileType() {
	case linux.S_IFDIR:
		return l.directory
	case linux.S_IFLNK:
		return l.symlink
	}
	return l.file
}

// heapBytes estimates what an entry takes in the heap when it is unpacked.
func (l *layout) heapBytes(e *entry) int64 {
	const item, smallMap = 64, 320 // an element of a map or a set, and a map's first table
	if e.kind == entryInUse {
		return 0
	}
	n := item*(1+len(e.extents)) + len(e.name) + len(e.target) + smallMap*min(len(e.xattrs), 1)
	for name, value := range e.xattrs {
		n += item + len(name) + len(value)
	}
	if e.kind != entryInode {
		return int64(n) + l.dentry.heapBytes
	}
	return int64(n) + l.dentry.heapBytes + l.objectFor(e).heapBytes
}

// inodeOf returns nil for the dentry that marks the position of an open listing.
func inodeOf(dentry ptr) ptr { return *private.DentryInode.At(dentry) }

func directoryOf(inode ptr) ptr { return unsafe.Add(inode, -int(private.DirectoryInode.Offset())) } //nolint:gosec // the directory contains it

func addressOf(object any) ptr { return reflect.ValueOf(object).UnsafePointer() }

func fileType(inode ptr) uint32 {
	if inode == nil {
		return 0
	}
	return private.InodeMode.At(inode).Load() & linux.S_IFMT
}

func timesOf(inode ptr) [4]*atomicbitops.Int64 {
	return [...]*atomicbitops.Int64{private.InodeBirth.At(inode), private.InodeChanged.At(inode), private.InodeAccessed.At(inode), private.InodeModified.At(inode)}
}

// children returns the entries of a directory that are objects, in order.
func children(dir ptr) (all []ptr) {
	for c := *private.DirectoryFirst.At(dir); c != nil; c = *private.DentryNext.At(c) {
		all = append(all, c)
	}
	return all
}

// setChildren replaces them without changing any count.
func setChildren(dir ptr, all []ptr) {
	byName, link := make(map[string]ptr, len(all)), private.DirectoryFirst.At(dir)
	var last ptr
	for _, c := range all {
		byName[*private.DentryName.At(c)], *private.DentryPrevious.At(c), *link = c, last, c
		last, link = c, private.DentryNext.At(c)
	}
	if last == nil {
		byName = nil // gVisor would save an empty map as an object
	}
	*link, *private.DirectoryLast.At(dir), *private.DirectoryByName.At(dir) = nil, last, byName
}

// pathOf returns a directory's path on the disk.
func pathOf(dir ptr) string {
	var names []string
	for ; dir != nil; dir = *private.DentryParent.At(dir) {
		names = append(names, *private.DentryName.At(dir))
	}
	slices.Reverse(names)
	return "/" + path.Join(names...)
}

// idleRefs returns the references of an inode that nothing uses: one for its names, and one for each subdirectory.
func idleRefs(inode ptr) int64 {
	if fileType(inode) == linux.S_IFDIR {
		return int64(private.InodeLinks.At(inode).Load()) - 1
	}
	return 1
}

// describe returns the entry that replaces an inode. The entry takes over its pages and its share of the file system's counts.
func describe(inode ptr) entry {
	e := entry{
		kind: entryInode, ino: *private.InodeIno.At(inode), mode: private.InodeMode.At(inode).Load(), links: private.InodeLinks.At(inode).Load(),
		uid: private.InodeUID.At(inode).Load(), gid: private.InodeGID.At(inode).Load(), xattrs: private.InodeXattrs.At(inode).RawXattrs(),
	}
	for i, t := range timesOf(inode) {
		e.times[i] = t.Load()
	}
	switch e.fileType() {
	case linux.S_IFDIR:
		e.size = uint64(private.DirectoryCount.At(directoryOf(inode)).Load()) //nolint:gosec // not negative
	case linux.S_IFLNK:
		e.target = *private.SymlinkTarget.At(inode)
	default:
		e.size = private.RegularSize.At(inode).Load()
		for s := private.RegularData.At(inode).FirstSegment(); s.Ok(); s = s.NextSegment() {
			e.extents = append(e.extents, extent{s.Start(), s.Range().Length(), s.Value()})
		}
	}
	return e
}

// newInode is the reverse of describe. fs is the tmpfs.
func (l *layout) newInode(fs ptr, e *entry) ptr {
	object := reflect.New(l.objectFor(e).Type)
	inode := object.UnsafePointer()
	switch e.fileType() {
	case linux.S_IFDIR:
		private.DirectoryCount.At(inode).RacyStore(int64(e.size)) //nolint:gosec // as it was
		inode = private.DirectoryInode.Pointer(object.Interface())
	case linux.S_IFLNK:
		*private.SymlinkTarget.At(inode) = e.target
	default:
		private.RegularSize.At(inode).RacyStore(e.size)
		*private.RegularUsage.At(inode), *private.RegularHuge.At(inode) = *private.TmpfsUsage.At(fs), *private.TmpfsHuge.At(fs)
		*private.RegularSeals.At(inode) = linux.F_SEAL_SEAL // only a memfd can have others
		for _, x := range e.extents {
			private.RegularData.At(inode).InsertRange(memmap.MappableRange{Start: x.start, End: x.start + x.length}, x.disk)
		}
	}
	*private.InodeImpl.At(inode), *private.InodeTmpfs.At(inode), *private.InodeIno.At(inode) = object.Interface(), fs, e.ino
	private.InodeMode.At(inode).RacyStore(e.mode)
	private.InodeLinks.At(inode).RacyStore(e.links)
	private.InodeUID.At(inode).RacyStore(e.uid)
	private.InodeGID.At(inode).RacyStore(e.gid)
	private.InodeRefs.At(inode).RacyStore(idleRefs(inode))
	private.InodeXattrs.At(inode).SetRawXattrs(e.xattrs)
	for i, t := range timesOf(inode) {
		t.RacyStore(e.times[i])
	}
	return inode
}

func (l *layout) newDentry(parent ptr, name string, inode ptr) (d ptr) {
	if fileType(inode) == linux.S_IFDIR {
		d = directoryOf(inode)
	} else {
		d = reflect.New(l.dentry.Type).UnsafePointer()
	}
	(*vfs.Dentry)(d).Init(reflect.NewAt(l.dentry.Type, d).Interface().(vfs.DentryImpl)) //nolint:errcheck // the type is that of one
	*private.DentryInode.At(d), *private.DentryParent.At(d), *private.DentryName.At(d) = inode, parent, name
	return d
}
