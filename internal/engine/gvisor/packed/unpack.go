package packed

import (
	"cmp"
	"fmt"
	"maps"

	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// unpackAll turns all records into objects.
func (fs *filesystem) unpackAll() error {
	for dir := range fs.directories {
		if err := fs.unpack(dir); err != nil {
			return err
		}
	}
	return nil
}

// unpack turns the entries of one directory into objects. After an error, the directory is still packed.
func (fs *filesystem) unpack(dir ptr) error {
	id := fs.dirs[(*vfs.Dentry)(dir)]
	if id == 0 {
		return nil
	}
	inUse := children(dir)
	entries, err := fs.read(id)
	if err == nil {
		err = fs.prepare(entries, len(inUse))
	}
	if err != nil {
		return fs.damaged(id, fmt.Errorf("directory %.300q is damaged on the node's disk: %w", pathOf(dir), err))
	}
	all := make([]ptr, len(entries))
	for i := range entries {
		switch e := &entries[i]; e.kind {
		case entryInUse:
			all[i], inUse = inUse[0], inUse[1:]
		case entryWhiteout:
			all[i] = fs.layout.newDentry(dir, e.name, fs.whiteout())
		case entryLink:
			all[i] = fs.layout.newDentry(dir, e.name, addressOf(fs.links[e.ino]))
		case entryInode:
			all[i] = fs.layout.newDentry(dir, e.name, fs.restore(e))
		}
	}
	setChildren(dir, all)
	fs.discard(id, entries)
	delete(fs.dirs, (*vfs.Dentry)(dir))
	return nil
}

// prepare unpacks the inodes of a directory's hard links, and checks that the record fits the number of entries that are objects.
func (fs *filesystem) prepare(entries []entry, inUse int) error {
	for i := range entries {
		switch e := &entries[i]; {
		case e.kind == entryInUse:
			inUse--
		case e.kind == entryLink && fs.links[e.ino] == nil:
			if err := fs.unpackBucket(e.ino >> bucketShift); fs.links[e.ino] == nil {
				return cmp.Or(err, errMalformed)
			}
		}
	}
	if inUse != 0 {
		return errMalformed
	}
	return nil
}

// restore is the reverse of take.
func (fs *filesystem) restore(e *entry) ptr {
	inode := fs.layout.newInode(addressOf(fs.FilesystemImpl), e)
	if e.record != 0 {
		fs.dirs[(*vfs.Dentry)(directoryOf(inode))] = e.record
	}
	if e.overlayIno != 0 {
		inos, key := fs.overlayInos(e.ino)
		inos[key] = e.overlayIno
	}
	return inode
}

func (fs *filesystem) unpackBucket(bucket uint64) error {
	id := fs.buckets[bucket]
	if id == 0 {
		return nil
	}
	entries, err := fs.read(id)
	if err != nil {
		return err
	}
	for i := range entries {
		fs.links[entries[i].ino] = *private.InodeImpl.At(fs.restore(&entries[i]))
	}
	fs.discard(id, entries)
	delete(fs.buckets, bucket)
	return nil
}

// forgetDeleted drops the hard-linked inodes that have lost their last name, whose memory the guest may need again before the next save.
func (fs *filesystem) forgetDeleted() {
	maps.DeleteFunc(fs.links, func(_ uint64, file any) bool { return private.InodeLinks.At(addressOf(file)).Load() == 0 })
}

func (fs *filesystem) read(id recordID) ([]entry, error) {
	record, err := fs.store.get(id)
	if err != nil {
		return nil, err
	}
	return parse(record)
}

// discard deletes a record whose entries are objects again.
func (fs *filesystem) discard(id recordID, entries []entry) {
	for i := range entries {
		fs.heapBytes.Add(-fs.layout.heapBytes(&entries[i]))
	}
	fs.store.remove(id)
}

// damaged reports a record's first error, and returns err.
func (fs *filesystem) damaged(id recordID, err error) error {
	if fs.report != nil && !fs.reported[id] {
		fs.reported[id] = true
		fs.report(err)
	}
	return err
}
