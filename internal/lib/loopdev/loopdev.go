// Package loopdev attaches files to loop devices and finds the device of a file. Unlike mount(8) and losetup(8), it attaches an open
// file, so the device keeps that file's locks.
package loopdev

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// ErrNoDevice means that the host provides no usable loop device.
var ErrNoDevice = errors.New("no loop device")

// nodeTimeout is how long udev may take to create the file of a new device.
const nodeTimeout = 2 * time.Second

// Options configure a device.
type Options struct {
	// BlockSize is in bytes. 0 selects the kernel's default.
	BlockSize uint32
	// DirectIO bypasses the page cache of the backing file, if its file system supports that.
	DirectIO bool
	// Offset is where the device starts in the file, in bytes.
	Offset uint64
}

// Attach returns a new device for the file. The kernel detaches the device when it is neither open nor mounted.
// Errors: [ErrNoDevice]; EINVAL or ENOTTY before Linux 5.8.
func Attach(ctx context.Context, backing *os.File, opts Options) (*os.File, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoDevice, err)
	}
	defer func() { _ = control.Close() }()
	config := unix.LoopConfig{Fd: uint32(backing.Fd()), Size: opts.BlockSize} //nolint:gosec // a descriptor
	config.Info.Flags, config.Info.Offset = unix.LO_FLAGS_AUTOCLEAR, opts.Offset
	if opts.DirectIO {
		config.Info.Flags |= unix.LO_FLAGS_DIRECT_IO
	}
	copy(config.Info.File_name[:len(config.Info.File_name)-1], backing.Name()) // shown by losetup
	for {
		device, err := openFree(ctx, control)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNoDevice, err)
		}
		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}
		_ = device.Close()
		if !errors.Is(err, unix.EBUSY) || ctx.Err() != nil { // EBUSY: another process took the device first
			return nil, fmt.Errorf("attach %s to %s: %w", backing.Name(), device.Name(), errors.Join(err, ctx.Err()))
		}
	}
}

func openFree(ctx context.Context, control *os.File) (*os.File, error) {
	n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, fmt.Errorf("find a free device: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	for {
		device, err := os.OpenFile(fmt.Sprintf("/dev/loop%d", n), os.O_RDWR, 0)
		if !errors.Is(err, fs.ErrNotExist) || !retry.Wait(ctx, 10*time.Millisecond) {
			return device, err
		}
	}
}

// Find opens the device whose backing file is path, with the given open flag. It returns nil if there is none.
//
// It compares inodes, because sysfs shows a path of the mount namespace that attached the file. With sameDirName, it skips devices
// whose file is in a directory of another name: querying a device blocks if its file is on an unreachable file server.
func Find(path string, flag int, sameDirName bool) (*os.File, error) {
	var file unix.Stat_t
	if err := unix.Stat(path, &file); err != nil {
		return nil, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	names, _ := filepath.Glob("/sys/block/loop*/loop/backing_file") // the pattern is valid
	for _, name := range names {
		backing, _ := os.ReadFile(name) //nolint:gosec // sysfs; empty if the device was just detached
		if sameDirName && filepath.Base(filepath.Dir(string(backing))) != filepath.Base(filepath.Dir(path)) {
			continue
		}
		device, err := os.OpenFile(filepath.Join("/dev", filepath.Base(filepath.Dir(filepath.Dir(name)))), flag, 0)
		if err != nil {
			continue // detached, or not visible in this namespace
		}
		if info, err := unix.IoctlLoopGetStatus64(int(device.Fd())); err == nil && info.Device == file.Dev && info.Inode == file.Ino {
			return device, nil
		}
		_ = device.Close()
	}
	return nil, nil
}
