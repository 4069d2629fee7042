// Package inodes runs in the sentry. It gives all files of the guest's disk one device number, and retains the inode number of an image's
// file when the guest changes that file.
//
// gVisor's overlay has one device for directories, one for the image's files and one for written files. Programs that compare these numbers
// misbehave: `git clone` rejects its own hard links, and `du -x` skips every file.
//
// The package changes only numbers that gVisor saves, so it adds nothing to checkpoints.
package inodes

import (
	"reflect"
	"sync/atomic"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// The image's files have the numbers below firstDirectory. All ranges start within 32 bits, for programs that store no more.
const (
	firstDirectory = 1 << 28
	firstWritten   = 1 << 30
)

// Disk is the guest's root file system. The zero value is ready to use.
type Disk struct {
	// Booting means that the guest has no saved processes. It must be set before Begin.
	Booting bool

	// fs is set if the layers share a device. The other fields are immutable from then on.
	fs atomic.Pointer[vfs.Filesystem]
	// copiedUp and lowers are indexes of the fields of a dentry that each open reads.
	copiedUp, lowers int
}

// Begin renumbers the overlay of a booting guest. A restored guest retains the numbers that its processes have seen.
//
// Preconditions: t makes the guest's first system call, and no other task is in one.
func (d *Disk) Begin(t *kernel.Task, fs *vfs.Filesystem) error {
	layers := field[overlay.FilesystemOptions](fs.Impl(), "opts")
	upper, device := layers.UpperRoot.Mount().Filesystem().Impl(), *field[uint32](fs.Impl(), "dirDevMinor")
	mounts := t.Kernel().GlobalInit().Leader().GetMountNamespace()
	if mounts == nil {
		return nil // the guest is exiting
	}
	defer mounts.DecRef(t)
	root := mounts.Root(t)
	defer root.DecRef(t)
	if root.Mount().Filesystem() != fs {
		return nil
	}
	if d.Booting {
		image, err := stat(t, layers.LowerRoots[0])
		if err != nil {
			return err
		}
		devices := value(fs.Impl(), "lowerDevMinors")
		key := reflect.NewAt(devices.Type().Key(), unsafe.Pointer(&[2]uint32{image.DevMajor, image.DevMinor})) //nolint:gosec // the key has these two fields
		devices.SetMapIndex(key.Elem(), reflect.ValueOf(device))
		*field[uint32](upper, "devMinor") = device
		field[atomicbitops.Uint64](upper, "nextInoMinusOne").Add(firstWritten)
		*field[uint64](fs.Impl(), "lastDirIno") += firstDirectory
		directories := value(fs.Impl(), "dirInoCache")
		for _, key := range directories.MapKeys() {
			directories.SetMapIndex(key, reflect.ValueOf(directories.MapIndex(key).Uint()+firstDirectory))
		}
		renumberWritten(layers.UpperRoot.Dentry().Impl())
		renumberCached(root.Dentry().Impl(), device)
	}
	if *field[uint32](upper, "devMinor") == device {
		d.copiedUp, d.lowers = index(root.Dentry().Impl(), "copiedUp"), index(root.Dentry().Impl(), "lowerVDs")
		d.fs.Store(fs)
	}
	return nil
}

// renumberWritten renumbers a tree of the upper layer, which has mount points and the files of a checkpoint.
func renumberWritten(dentry any) {
	inode := value(dentry, "inode").Interface()
	*field[uint64](inode, "ino") |= firstWritten // hard links share an inode
	if isDirectory(inode) {
		for _, child := range value(value(inode, "impl").Interface(), "childMap").Seq2() {
			renumberWritten(child.Interface())
		}
	}
}

// renumberCached renumbers a tree of the overlay's dentries.
func renumberCached(dentry any, device uint32) {
	field[atomicbitops.Uint32](dentry, "devMinor").Store(device)
	if number := field[atomicbitops.Uint64](dentry, "ino"); isDirectory(dentry) {
		number.Add(firstDirectory)
	} else if field[vfs.VirtualDentry](dentry, "upperVD").Ok() {
		number.Add(firstWritten)
	}
	for _, child := range value(dentry, "children").Seq2() {
		renumberCached(child.Interface(), device)
	}
}

// retain gives a file that the overlay has copied the number of its original. The caller must have referenced the dentry since before the
// copy, because a new lookup does not find the original.
func (d *Disk) retain(t *kernel.Task, file vfs.VirtualDentry) {
	if file.Mount().Filesystem() != d.fs.Load() {
		return
	}
	dentry := file.Dentry().Impl()
	lowers := *fieldAt[[]vfs.VirtualDentry](dentry, d.lowers)
	if len(lowers) == 0 || fieldAt[atomicbitops.Uint32](dentry, d.copiedUp).Load() == 0 || isDirectory(dentry) {
		return
	}
	original, err := stat(t, lowers[0])
	if err != nil || original.Nlink != 1 || original.Ino >= firstDirectory {
		return // other links still lead to the original, and a checkpoint of files would merge two copies with one number
	}
	inode := value(field[vfs.VirtualDentry](dentry, "upperVD").Dentry().Impl(), "inode").Interface()
	atomic.StoreUint64(field[uint64](inode, "ino"), original.Ino)
	field[atomicbitops.Uint64](dentry, "ino").Store(original.Ino)
}

func stat(t *kernel.Task, file vfs.VirtualDentry) (linux.Statx, error) {
	root := auth.NewRootCredentials(t.Kernel().RootUserNamespace())
	return t.Kernel().VFS().StatAt(t, root, &vfs.PathOperation{Root: file, Start: file}, &vfs.StatOptions{Mask: linux.STATX_INO | linux.STATX_NLINK})
}

func isDirectory(of any) bool {
	return field[atomicbitops.Uint32](of, "mode").Load()&linux.S_IFMT == linux.S_IFDIR
}
