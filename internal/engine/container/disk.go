package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
	"github.com/cloister-dev/cloister/internal/lib/loopdev"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	diskFile = "disk"
	// upperDir has the guest's changes to its image, and workDir is the overlay's. Both are at the top of the disk.
	upperDir, workDir = "upper", "work"

	blockSize = 4096
	// MinDisk is the minimum size of a guest's disk, in bytes. The journal needs a part of it.
	MinDisk = 16 << 20
	// lockPoll is how often the engine checks whether the kernel has released a disk.
	lockPoll = 2 * time.Millisecond
)

func (e *Engine) diskPath(id types.SandboxID) string {
	return filepath.Join(e.guests.Dir(id), diskFile)
}

// createDisk creates a guest's disk as a copy of the file from, or empty if from is "", and returns its loop device.
func (e *Engine) createDisk(ctx context.Context, id types.SandboxID, from string, bytes int64) (*os.File, error) {
	if from == "" {
		journal := fmt.Sprintf("size=%d", min(max(bytes>>26, 4), 32))
		var err error
		// Dependency trees have many small files, so the disk gets twice the usual number of inodes.
		if from, err = e.blanks.Path(ctx, bytes-bytes%blockSize, "-b", "4096", "-i", "8192", "-I", "256", "-J", journal, "-O", "^resize_inode"); err != nil {
			return nil, err
		}
	}
	disk, err := os.OpenFile(e.diskPath(id), os.O_CREATE|os.O_EXCL|os.O_RDWR, fileMode)
	if err != nil {
		return nil, fmt.Errorf("create disk: %w", err)
	}
	defer func() { _ = disk.Close() }() // the device keeps it open
	if err := guestdisk.Fill(disk, from); err != nil {
		return nil, err
	}
	extended, err := guestdisk.Extend(disk, bytes-bytes%blockSize)
	if err == nil && extended {
		err = growDisk(ctx, disk.Name())
	}
	if err != nil {
		return nil, err
	}
	return attachDisk(ctx, disk)
}

// growDisk grows the file system of an unmounted disk to its size. A mounted one would need CAP_SYS_RESOURCE, which some hosts lack.
func growDisk(ctx context.Context, path string) error {
	if err := jail.GrowExt4(ctx, path); err != nil {
		return fmt.Errorf("grow the disk: %w", err)
	}
	return nil
}

// attachDisk waits until a disk has no loop device, and attaches it to a new one.
func attachDisk(ctx context.Context, disk *os.File) (*os.File, error) {
	if err := lockDisk(ctx, disk); err != nil {
		return nil, err
	}
	device, err := loopdev.Attach(ctx, disk, loopdev.Options{BlockSize: blockSize, DirectIO: true})
	if err != nil {
		return nil, err
	}
	return reopenReadOnly(device)
}

// lockDisk waits for the lock that a disk's loop device holds.
func lockDisk(ctx context.Context, disk *os.File) error {
	for {
		err := unix.Flock(int(disk.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return err
		}
		if !retry.Wait(ctx, lockPoll) {
			return errors.Join(errdefs.Unavailablef("%s is still mounted", disk.Name()), ctx.Err())
		}
	}
}

// reopenReadOnly replaces a device's descriptor. Some kernels do not mount a device that is open for writing.
func reopenReadOnly(device *os.File) (*os.File, error) {
	defer func() { _ = device.Close() }() // nothing was written
	return os.Open(device.Name())
}

// openDevice opens a loop device if path is still its file, and otherwise returns nil.
func openDevice(name, path string) *os.File {
	var st unix.Stat_t
	if name == "" || unix.Stat(path, &st) != nil {
		return nil
	}
	device, err := os.Open(name) //nolint:gosec // from loopdev
	if err != nil {
		return nil
	}
	if info, err := unix.IoctlLoopGetStatus64(int(device.Fd())); err != nil || info.Device != st.Dev || info.Inode != st.Ino {
		_ = device.Close() // read-only
		return nil
	}
	return device
}

// imageDevices gives the guests of an image the same loop device, so that they share its page cache. The zero value is ready for use.
type imageDevices struct {
	mu sync.Mutex
	// names has the last device of each image, by path.
	names map[string]string
}

// open returns the device of an image.
func (d *imageDevices) open(ctx context.Context, path string) (*os.File, error) {
	image, err := guestdisk.OpenImage(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = image.Close() }() // the device keeps it open
	d.mu.Lock()
	defer d.mu.Unlock()
	if device := openDevice(d.names[path], path); device != nil {
		return device, nil
	}
	device, err := loopdev.Find(path, os.O_RDONLY, true) // an earlier daemon may have attached it
	if err == nil && device == nil {
		device, err = attachImage(ctx, image)
	}
	if err != nil {
		return nil, err
	}
	if d.names == nil {
		d.names = map[string]string{}
	}
	d.names[path] = device.Name()
	return device, nil
}

// attachImage attaches the file system of an image that has its extended attributes.
func attachImage(ctx context.Context, image *os.File) (*os.File, error) {
	sector := make([]byte, erofsattr.SectorSize)
	if _, err := image.ReadAt(sector, 0); err != nil {
		return nil, fmt.Errorf("read the image: %w", err)
	}
	device, err := loopdev.Attach(ctx, image, loopdev.Options{Offset: uint64(erofsattr.LinuxOffset(sector))}) //nolint:gosec // never negative
	if err != nil {
		return nil, err
	}
	return reopenReadOnly(device)
}

// mountDisk returns a detached mount of a guest's disk. All mounts of a device share one superblock.
func mountDisk(device *os.File) (*os.File, error) {
	return newMount("ext4", device.Name(), unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOATIME, "noinit_itable", "discard")
}

// newMount returns a detached mount of a file system. Closing it unmounts it, unless it was attached.
func newMount(fsType, source string, attributes int, flags ...string) (*os.File, error) {
	config, err := unix.Fsopen(fsType, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", fsType, err)
	}
	defer func() { _ = unix.Close(config) }() // the mount has its own reference
	err = unix.FsconfigSetString(config, "source", source)
	for _, flag := range flags {
		err = errors.Join(err, unix.FsconfigSetFlag(config, flag))
	}
	if err == nil {
		err = unix.FsconfigCreate(config)
	}
	fd := -1
	if err == nil {
		fd, err = unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, attributes)
	}
	if err != nil {
		return nil, fmt.Errorf("mount %s as %s: %w", source, fsType, err)
	}
	return os.NewFile(uintptr(fd), source), nil
}

// pathOf returns a path through which this process reaches an open file.
func pathOf(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }
