package packed

import (
	"maps"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The methods in this file and in unpack.go run within filesystem.locked.

// bucketShift groups hard-linked inodes into records by their numbers.
const bucketShift = 7

// idle reports whether a record can replace an inode. Descriptors, mappings, watches, locks, mounts and running programs all retain a dentry
// of the overlay, which references its inode and those of its ancestors.
func (fs *filesystem) idle(inode ptr) bool {
	if inode == nil || private.InodeRefs.At(inode).Load() != idleRefs(inode) ||
		private.InodeAccessACL.At(inode).Load() != nil || private.InodeDefaultACL.At(inode).Load() != nil {
		return false
	}
	switch fileType(inode) {
	case linux.S_IFDIR:
		return *private.DirectoryFirst.At(directoryOf(inode)) == nil
	case linux.S_IFREG, linux.S_IFLNK:
		return true
	}
	return inode == fs.whiteout()
}

// whiteout returns the inode that all whiteouts share.
func (fs *filesystem) whiteout() ptr { return *private.TmpfsWhiteout.Of(fs.FilesystemImpl) }

// overlayInos returns the overlay's numbers of directories, and the key of the one with a number in the tmpfs.
func (fs *filesystem) overlayInos(ino uint64) (map[private.DirKey]uint64, private.DirKey) {
	device := private.Device{Major: linux.UNNAMED_MAJOR, Minor: *private.TmpfsDevice.Of(fs.FilesystemImpl)}
	return *private.OverlayDirInos.Of(fs.overlay.Impl()), private.DirKey{LayerDevNumber: device, Ino: ino}
}

// directories yields the directories that are objects, each before it reads its entries. It does not recurse, because the guest chooses
// the depth.
func (fs *filesystem) directories(yield func(ptr) bool) {
	for todo := []ptr{addressOf(fs.mount.Root())}; len(todo) > 0 && yield(todo[0]); todo = todo[1:] {
		for _, c := range children(todo[0]) {
			if fileType(inodeOf(c)) == linux.S_IFDIR {
				todo = append(todo, c)
			}
		}
	}
}

// pack replaces all idle files with records. What it cannot pack stays an object, which gVisor saves. Preconditions: no task runs.
func (fs *filesystem) pack() {
	dirs := slices.Collect(fs.directories)
	fs.defragment(dirs)
	complete := true
	for _, dir := range slices.Backward(dirs) {
		complete = fs.packDirectory(dir) && complete
	}
	if complete { // otherwise a hard link may still be an object
		fs.packLinks()
	}
	fs.store.compact()
	shrink(private.OverlayDirInos.Of(fs.overlay.Impl()))
	shrink(&fs.dirs)
	shrink(&fs.links)
}

// shrink frees the space of a map's deleted elements.
func shrink[K comparable, V any](m *map[K]V) { *m = maps.Collect(maps.All(*m)) }

// packDirectory reports whether no idle entry is left.
func (fs *filesystem) packDirectory(dir ptr) bool {
	objects := children(dir)
	if !slices.ContainsFunc(objects, func(c ptr) bool { return fs.idle(inodeOf(c)) }) {
		return true
	}
	if slices.ContainsFunc(objects, func(c ptr) bool { return inodeOf(c) == nil }) || fs.unpack(dir) != nil {
		return false
	}
	var record writer
	var inUse []ptr
	for _, c := range children(dir) {
		e := entry{kind: entryInUse}
		if fs.idle(inodeOf(c)) {
			e = fs.take(inodeOf(c))
			e.name = *private.DentryName.At(c)
		} else {
			inUse = append(inUse, c)
		}
		fs.write(&record, &e)
	}
	setChildren(dir, inUse)
	fs.dirs[(*vfs.Dentry)(dir)] = fs.store.put(record)
	return true
}

// take returns the entry for one name of an idle inode, and moves into it what other tables have about the inode.
func (fs *filesystem) take(inode ptr) entry {
	switch ino := *private.InodeIno.At(inode); {
	case inode == fs.whiteout():
		return entry{kind: entryWhiteout}
	case fileType(inode) == linux.S_IFDIR:
		e, dir := describe(inode), (*vfs.Dentry)(directoryOf(inode))
		inos, key := fs.overlayInos(ino)
		e.record, e.overlayIno = fs.dirs[dir], inos[key]
		delete(fs.dirs, dir)
		delete(inos, key)
		return e
	case private.InodeLinks.At(inode).Load() > 1:
		fs.links[ino] = *private.InodeImpl.At(inode)
		return entry{kind: entryLink, ino: ino}
	default:
		delete(fs.links, ino) // its other names are gone
		return describe(inode)
	}
}

func (fs *filesystem) write(record *writer, e *entry) {
	record.entry(e)
	fs.heapBytes.Add(fs.layout.heapBytes(e))
}

// packLinks packs the idle hard-linked inodes. Preconditions: all their names are packed.
func (fs *filesystem) packLinks() {
	fs.forgetDeleted()
	for _, ino := range slices.Collect(maps.Keys(fs.links)) {
		_ = fs.unpackBucket(ino >> bucketShift) // a damaged bucket stays, and takes no more inodes
	}
	records := map[uint64]writer{}
	for ino, file := range fs.links {
		if inode, bucket := addressOf(file), ino>>bucketShift; fs.idle(inode) && fs.buckets[bucket] == 0 {
			record, e := records[bucket], describe(inode)
			fs.write(&record, &e)
			records[bucket] = record
			delete(fs.links, ino)
		}
	}
	for _, bucket := range slices.Sorted(maps.Keys(records)) {
		fs.buckets[bucket] = fs.store.put(records[bucket])
	}
}
