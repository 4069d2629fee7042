// Package imageattr runs in the sentry. It adds the extended attributes and the device numbers of an image to gVisor's EROFS file system,
// which reports neither. Package erofsattr describes their format.
//
// The package reads them from the image on demand, and leaves a file system unchanged while the kernel is saved. So it adds nothing to
// checkpoints.
package imageattr

import (
	"maps"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
)

// slotBits converts an inode's number to its offset. deviceField is the offset of the device number in an inode.
const slotBits, deviceField = 5, 16

// erofsImpl is gVisor's file system.
type erofsImpl interface {
	vfs.FilesystemImpl
	vfs.LandlockCheckingFilesystemImpl
}

// filesystem is the lower layer of an overlay, which checks the caller's permissions.
type filesystem struct{ erofsImpl }

func (fs *filesystem) bytesAt(offset uint64, size int) ([]byte, error) {
	return (*private.ImageFile.Of(fs.erofsImpl)).BytesAt(offset, uint64(size)) //nolint:gosec // never negative
}

// StatAt adds a device's number. Without it, the overlay takes each character device for a whiteout.
func (fs *filesystem) StatAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.StatOptions) (linux.Statx, error) {
	stat, err := fs.erofsImpl.StatAt(ctx, rp, opts)
	if kind := stat.Mode & linux.S_IFMT; err != nil || kind != linux.S_IFCHR && kind != linux.S_IFBLK {
		return stat, err
	}
	inode, err := fs.bytesAt(stat.Ino<<slotBits, erofsattr.InodeSize)
	if err == nil {
		major, minor := linux.DecodeDeviceID(hostarch.ByteOrder.Uint32(inode[deviceField:]))
		stat.RdevMajor, stat.RdevMinor = uint32(major), minor
	}
	return stat, err
}

// OpenAt also opens character devices.
func (fs *filesystem) OpenAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	start, direct := rp.Start(), rp.Done()
	file, err := fs.erofsImpl.OpenAt(ctx, rp, opts)
	if !direct || !linuxerr.Equals(linuxerr.ENXIO, err) {
		return file, err
	}
	if stat, statErr := fs.StatAt(ctx, rp, vfs.StatOptions{}); statErr == nil && stat.Mode&linux.S_IFMT == linux.S_IFCHR {
		return rp.VirtualFilesystem().OpenDeviceSpecialFile(ctx, rp.Mount(), start, vfs.CharDevice, stat.RdevMajor, stat.RdevMinor, &opts)
	}
	return nil, err
}

func (fs *filesystem) attributes(ctx context.Context, rp *vfs.ResolvingPath) (map[string]string, error) {
	stat, err := fs.erofsImpl.StatAt(ctx, rp, vfs.StatOptions{Mask: linux.STATX_INO})
	if err != nil {
		return nil, err
	}
	inode, err := fs.bytesAt(stat.Ino<<slotBits, erofsattr.InodeSize)
	if err != nil || erofsattr.EncodedSize(inode) == 0 {
		return nil, err
	}
	encoded, err := fs.bytesAt(stat.Ino<<slotBits+erofsattr.InodeSize, erofsattr.EncodedSize(inode))
	attrs, ok := erofsattr.Decode(encoded)
	if err != nil || !ok {
		return nil, linuxerr.EUCLEAN
	}
	return attrs, nil
}

func (fs *filesystem) ListXattrAt(ctx context.Context, rp *vfs.ResolvingPath, _ uint64) ([]string, error) {
	attrs, err := fs.attributes(ctx, rp)
	return slices.Sorted(maps.Keys(attrs)), err
}

func (fs *filesystem) GetXattrAt(ctx context.Context, rp *vfs.ResolvingPath, opts vfs.GetXattrOptions) (string, error) {
	attrs, err := fs.attributes(ctx, rp)
	switch value, ok := attrs[opts.Name]; {
	case err != nil:
		return "", err
	case !ok:
		return "", linuxerr.ENODATA
	case opts.Size != 0 && uint64(len(value)) > opts.Size:
		return "", linuxerr.ERANGE
	default:
		return value, nil
	}
}

func (fs *filesystem) GetPosixACLAt(ctx context.Context, rp *vfs.ResolvingPath, kind vfs.ACLType) (*vfs.PosixACL, error) {
	name := linux.XATTR_NAME_POSIX_ACL_ACCESS
	if kind == vfs.DefaultACL {
		name = linux.XATTR_NAME_POSIX_ACL_DEFAULT
	}
	attrs, err := fs.attributes(ctx, rp)
	if attrs[name] == "" {
		return nil, err
	}
	return vfs.ParsePosixACL([]byte(attrs[name]), rp.Credentials().UserNamespace.Root())
}
