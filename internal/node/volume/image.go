package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
)

// A volume with a size has its own disk: an ext4 file system in disk.img, mounted at the "files" directory next to it. This enforces the
// size on any host file system, and sandboxes see it. The mount is created on first use, outlives the process, and is removed with the
// volume.

const diskFile = "disk.img"

// runTool runs a system command. Its error includes the command's output.
func runTool(ctx context.Context, name string, args ...string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		return errdefs.Conflictf("%s is not installed, which volumes with a size need: install your distribution's packages e2fsprogs and util-linux", name)
	}
	cmd := exec.CommandContext(ctx, path, args...) //nolint:gosec // with paths of ours
	cmd.Env = []string{"LC_ALL=C"}                 // callers match its messages
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %.500s", name, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// makeDisk creates the disk of a new volume in dir. It preallocates the space, so that a sandbox cannot lose writes because others have
// filled the host's disk.
func (k *Manager) makeDisk(ctx context.Context, dir string, size int64) error {
	if err := types.CheckVolumeSize(size); err != nil {
		return err
	}
	at := filepath.Join(dir, diskFile)
	if err := k.allocate(ctx, at, size); err != nil {
		return err
	}
	return format(ctx, at)
}

// format creates an empty file system in a file.
func format(ctx context.Context, disk string) error {
	if err := runTool(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", disk); err != nil {
		return errdefs.Conflictf("%v", err)
	}
	return nil
}

// mountDisk mounts a volume's disk, if it has one that is not mounted yet. dir is the volume's directory.
func (k *Manager) mountDisk(ctx context.Context, dir string) error {
	disk, files := filepath.Join(dir, diskFile), filepath.Join(dir, filesDir)
	if _, err := os.Stat(disk); errors.Is(err, fs.ErrNotExist) { //nolint:gosec // below our own directory
		return nil
	}
	k.mountMu.Lock()
	defer k.mountMu.Unlock()
	if mounted, err := isMount(files); err != nil || mounted {
		return err
	}
	if err := runTool(ctx, "mount", "-t", "ext4", "-o", "loop,nosuid,nodev,"+netfs.NoInitTables, disk, files); err != nil {
		return errdefs.Conflictf("%v; a volume with a size needs loop devices: in a container, give it the host's /dev and the capability SYS_ADMIN", err)
	}
	// Propagated copies of the mount would keep it alive after the volume is removed.
	return unix.Mount("", files, "", unix.MS_PRIVATE, "")
}

func isMount(dir string) (bool, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &st); err != nil {
		return false, fmt.Errorf("stat %s: %w", dir, err)
	}
	return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0, nil
}

// unmountDisk lazily unmounts a volume's disk. Open files stay usable until they are closed.
func unmountDisk(dir string) error {
	err := unix.Unmount(filepath.Join(dir, filesDir), unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) { // not a mount point, or missing
		return nil
	}
	return err
}

// unmountCopies unmounts a volume's disk in the mount namespaces that other processes have created meanwhile. Their copies would keep the
// loop device attached. The kernel detaches them when their mount point is replaced. After a failure, the disk merely stays busy.
func unmountCopies(dir string) {
	files := filepath.Join(dir, filesDir)
	info, err := os.Stat(files)
	if err != nil || !exists(filepath.Join(dir, diskFile)) {
		return
	}
	fresh := files + ".new"
	_ = os.Mkdir(fresh, info.Mode().Perm()) // a crash may have left it
	if unix.Rename(fresh, files) != nil {
		_ = os.Remove(fresh)
	}
}

// growDisk grows a disk offline, because the kernel may not permit this process to resize a mounted file system. The volume must not be in
// use.
func (k *Manager) growDisk(ctx context.Context, dir string, size int64) error {
	disk, files := filepath.Join(dir, diskFile), filepath.Join(dir, filesDir)
	info, err := os.Stat(disk)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return errNoSize()
	case err != nil:
		return err
	case size < info.Size():
		return errShrink(size, info.Size())
	}
	k.mountMu.Lock()
	defer k.mountMu.Unlock()
	if err := unix.Unmount(files, unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
		return errdefs.Conflictf("its files are in use: try again in a moment (%v)", err)
	}
	unmountCopies(dir)
	if !netfs.AwaitDetach(ctx, disk) {
		return errdefs.Conflictf("a process on this host still has its disk mounted: try again in a moment")
	}
	err = k.allocate(ctx, disk, size)
	if err == nil {
		err = enlarge(context.WithoutCancel(ctx), disk) // an interrupted resize would corrupt the file system
	}
	if err != nil {
		return errors.Join(err, trimDisk(disk))
	}
	return nil
}

func errNoSize() error {
	return errdefs.Conflictf("it was created without a size, so only its disk limits it: clone it into a volume with a size")
}

func errShrink(size, has int64) error {
	return errdefs.Invalidf("size of %s: it has %s and cannot shrink", types.FormatBytes(size), types.FormatBytes(has))
}

// enlarge grows a file system to fill its disk.
func enlarge(ctx context.Context, disk string) error {
	if err := jail.GrowExt4(ctx, disk); err != nil {
		return errdefs.Conflictf("grow its file system: %v", err)
	}
	return nil
}

// Unmount unmounts the volumes in a directory, so that it can be removed.
func Unmount(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, unmountDisk(filepath.Join(dir, e.Name())))
		unmountCopies(filepath.Join(dir, e.Name()))
	}
	return ignoreGone(err)
}
