package loopfs

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/loopdev"
)

// loopBlock is the block size of loop devices in bytes. Direct I/O is fastest with the page size.
const loopBlock = 4096

// loopMajor is the major number of loop devices.
const loopMajor = 7

// mounted reports whether the image is mounted at the node's directory in this mount namespace.
func (s Disk) mounted() (bool, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, s.node, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &st)
	switch {
	case errors.Is(err, unix.ENOENT):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("stat %s: %w", s.node, err)
	case st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 || st.Dev_major != loopMajor:
		return false, nil
	}
	dev, err := attached(s.image)
	if err != nil || dev == nil {
		return false, err
	}
	defer func() { _ = dev.Close() }()
	var of unix.Stat_t
	if err := unix.Fstat(int(dev.Fd()), &of); err != nil {
		return false, fmt.Errorf("stat %s: %w", dev.Name(), err)
	}
	return of.Rdev == unix.Mkdev(st.Dev_major, st.Dev_minor), nil
}

// attached returns the open loop device of the image, or nil.
func attached(image string) (*os.File, error) { return loopdev.Find(image, os.O_RDWR, false) }

// readaheadSectors is 512 KiB. A page fault in an image reads that much around it, mostly of files that the sandbox never uses.
const readaheadSectors = 1024

// attach returns a new loop device for the image.
func attach(ctx context.Context, image string) (*os.File, error) {
	backing, err := os.OpenFile(image, os.O_RDWR, 0) //nolint:gosec // the node's own file
	if err != nil {
		return nil, err
	}
	defer func() { _ = backing.Close() }() // the device keeps it open
	// Direct I/O caches each page once instead of twice, and syncs several times as fast.
	dev, err := loopdev.Attach(ctx, backing, loopdev.Options{BlockSize: loopBlock, DirectIO: true})
	switch {
	case errors.Is(err, loopdev.ErrNoDevice):
		return nil, errdefs.Unsupportedf("--storage image needs loop devices: %v: load the module loop, and in a container "+
			"give it the host's /dev and the capability SYS_ADMIN; or use --storage dir", err)
	case errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOTTY):
		return nil, errdefs.Unsupportedf("%v: --storage image needs Linux 5.8 or later", err)
	case err == nil:
		_ = unix.IoctlSetInt(int(dev.Fd()), unix.BLKRASET, readaheadSectors) // only an optimization
	}
	return dev, err
}

// updateCapacity notifies the loop device that its file has grown.
func (s Disk) updateCapacity() error {
	dev, err := attached(s.image)
	if err != nil {
		return err
	}
	if dev == nil {
		return fmt.Errorf("grow %s: it is not attached to a loop device", s.image)
	}
	defer func() { _ = dev.Close() }()
	if err := unix.IoctlSetInt(int(dev.Fd()), unix.LOOP_SET_CAPACITY, 0); err != nil {
		return fmt.Errorf("grow %s: %w", dev.Name(), err)
	}
	return nil
}
