// Package inodes runs in the sentry. It gives all files of the guest's disk one device number, and retains the inode number of an image's
// file when the guest changes that file.
//
// gVisor's overlay has one device for directories, one for the image's files and one for written files. Programs that compare these numbers
// misbehave: `git clone` rejects its own hard links, and `du -x` skips every file.
//
// It also makes hard links, directory listings and block counts agree with the inodes.
//
// The package changes only numbers that gVisor saves, so it adds nothing to checkpoints.
package inodes

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/nested"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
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

	// fs is set if the layers share a device.
	fs atomic.Pointer[vfs.Filesystem]
}

// Begin renumbers the overlay of a booting guest. A restored guest retains the numbers that its processes have seen.
//
// Preconditions: t makes the guest's first system call, and no other task is in one.
func (d *Disk) Begin(t *kernel.Task, fs *vfs.Filesystem) error {
	layers := private.OverlayOptions.Of(fs.Impl())
	upper, device := packed.Tmpfs(layers.UpperRoot).Impl(), *private.OverlayDevice.Of(fs.Impl())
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
		(*private.OverlayLowerDevices.Of(fs.Impl()))[private.Device{Major: image.DevMajor, Minor: image.DevMinor}] = device
		*private.TmpfsDevice.Of(upper) = device
		private.TmpfsLastIno.Of(upper).Add(firstWritten)
		*private.OverlayLastDirIno.Of(fs.Impl()) += firstDirectory
		directories := *private.OverlayDirInos.Of(fs.Impl())
		for key := range directories {
			directories[key] += firstDirectory
		}
		renumberWritten(layers.UpperRoot.Dentry().Impl())
		renumberCached(root.Dentry().Impl(), device)
	}
	if *private.TmpfsDevice.Of(upper) == device {
		d.fs.Store(fs)
	}
	return nil
}

// stores reports whether fs is the disk, or an overlay that the guest has mounted on it.
func (d *Disk) stores(fs *vfs.Filesystem) bool { return fs == d.fs.Load() || nested.IsOverlay(fs) }

// renumberWritten renumbers a tree of the upper layer, which has mount points and the files of a checkpoint.
func renumberWritten(dentry any) {
	inode := private.TmpfsInode.Get(dentry)
	*private.InodeIno.Of(inode) |= firstWritten // hard links share an inode
	dropACLCopies(inode)
	if dir := *private.InodeImpl.Of(inode); private.TmpfsChildren.In(dir) {
		for _, child := range private.TmpfsChildren.Value(dir).Seq2() {
			renumberWritten(child.Interface())
		}
	}
}

// dropACLCopies removes the plain attributes that gVisor loads next to a file's ACLs. The next save would turn them into ACLs again, even
// if the guest has removed those.
func dropACLCopies(inode any) {
	xattrs := private.InodeXattrs.Of(inode)
	raw := xattrs.RawXattrs()
	delete(raw, linux.XATTR_NAME_POSIX_ACL_ACCESS)
	delete(raw, linux.XATTR_NAME_POSIX_ACL_DEFAULT)
	xattrs.SetRawXattrs(raw)
}

// renumberCached renumbers a tree of the overlay's dentries.
func renumberCached(dentry any, device uint32) {
	private.OverlayMinor.Of(dentry).Store(device)
	if number := private.OverlayIno.Of(dentry); isDirectory(dentry) {
		number.Add(firstDirectory)
	} else if private.OverlayUpper.Of(dentry).Ok() {
		number.Add(firstWritten)
	}
	for _, child := range private.OverlayChildren.Value(dentry).Seq2() {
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
	lowers := *private.OverlayLowers.Of(dentry)
	if len(lowers) == 0 || private.OverlayCopiedUp.Of(dentry).Load() == 0 || isDirectory(dentry) {
		return
	}
	original, err := stat(t, lowers[0])
	if err != nil || original.Nlink != 1 || original.Ino >= firstDirectory {
		return // other links still lead to the original, and a checkpoint of files would merge two copies with one number
	}
	inode := private.TmpfsInode.Get(private.OverlayUpper.Of(dentry).Dentry().Impl())
	atomic.StoreUint64(private.InodeIno.Of(inode), original.Ino)
	private.OverlayIno.Of(dentry).Store(original.Ino)
}

func stat(t *kernel.Task, file vfs.VirtualDentry) (linux.Statx, error) {
	root := auth.NewRootCredentials(t.Kernel().RootUserNamespace())
	return t.Kernel().VFS().StatAt(t, root, &vfs.PathOperation{Root: file, Start: file}, &vfs.StatOptions{Mask: linux.STATX_INO | linux.STATX_NLINK})
}

func isDirectory(dentry any) bool {
	return private.OverlayMode.Of(dentry).Load()&linux.S_IFMT == linux.S_IFDIR
}
