package confine

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Namespaces are the clone flags for a process that calls Enter. Add CLONE_NEWNET unless it needs the host's network.
const Namespaces = unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS

// DataDir is where Enter mounts the process's directory.
const DataDir = "/data"

// Enter replaces the process's root with an empty, read-only one, and calls SetUser. If dir is not empty, that directory of the host stays
// writable as DataDir.
func Enter(user int, dir string) error {
	if os.Getpid() != 1 { // it would replace the root of the host
		return errors.New("the process was not started in its own namespaces")
	}
	if err := replaceRoot(dir); err != nil {
		return fmt.Errorf("replace the root directory: %w", err)
	}
	return SetUser(user)
}

func replaceRoot(dir string) error {
	const (
		root     = "/proc" // any existing directory that does not contain dir
		dataOnly = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	)
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("confined", root, "tmpfs", dataOnly, "mode=555,size=4k"); err != nil {
		return err
	}
	if dir != "" {
		if err := errors.Join(unix.Mkdir(root+DataDir, 0), unix.Mount(dir, root+DataDir, "", unix.MS_BIND, "")); err != nil {
			return err
		}
	}
	return PivotRoot(root)
}

// PivotRoot makes a mount point the read-only root of the calling thread's mount namespace, and detaches all other mounts.
func PivotRoot(root string) error {
	if err := unix.Chdir(root); err != nil {
		return fmt.Errorf("enter root: %w", err)
	}
	// pivot_root stacks the old root on top of the new one, where it is then unmounted.
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change root: %w", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount the host's root: %w", err)
	}
	return unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, "")
}

// SetUser switches all threads to a user and its group, and so drops all capabilities. The user's other processes cannot trace this one.
func SetUser(user int) error {
	err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(user), syscall.Setuid(user), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
	if err != nil {
		return fmt.Errorf("drop root privileges: %w", err)
	}
	return nil
}
