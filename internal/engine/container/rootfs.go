package container

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// A start covers stageDir with a new tmpfs in its own mount namespace. The guest's root user can reach it, unlike the data directory, and
// every host has it.
const (
	stageDir   = "/dev/shm"
	stageImage = stageDir + "/image"
	stageDisk  = stageDir + "/disk"
	stageRoot  = stageDir + "/root"
	stageSys   = stageDir + "/sys"
	stageProc  = stageDir + "/proc"

	publicMode = 0o755
	// volatileMark keeps a volatile overlay from being mounted again. A save flushes the disk itself, so it does not apply to a checkpoint.
	volatileMark = workDir + "/work/incompat"
)

// idmap makes a detached mount show the IDs of a guest's range, and sets further attributes.
func idmap(mount, mapping *os.File, attributes uint64) error {
	return unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP | attributes, Propagation: unix.MS_PRIVATE, Userns_fd: uint64(mapping.Fd()),
	})
}

// enterStage moves the calling thread into a new mount namespace with an empty stageDir.
func enterStage() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("detach the mount namespace: %w", err)
	}
	if err := unix.Mount("tmpfs", stageDir, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID, "mode=755"); err != nil {
		return fmt.Errorf("mount %s: %w", stageDir, err)
	}
	unix.Umask(0o022) // the thread has its own since Unshare
	for _, dir := range []string{stageImage, stageDisk, stageRoot, stageSys, stageProc} {
		if err := os.Mkdir(dir, publicMode); err != nil {
			return err
		}
	}
	// A user namespace may mount proc only beside one that no mount covers in part. The guest loses this one with the host's root.
	if err := unix.Mount("proc", stageProc, "proc", unix.MS_NODEV|unix.MS_NOSUID|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("mount %s: %w", stageProc, err)
	}
	return nil
}

// mountRoot mounts a guest's root at stageRoot. The image and the disk are loop devices.
func mountRoot(image, disk, mapping *os.File, volatile bool) error {
	lower, err := newMount("erofs", image.Name(), unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV, "ro")
	if err != nil {
		return err
	}
	defer func() { _ = lower.Close() }() // the overlay has its own reference
	upper, err := mountDisk(disk)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
		return errdefs.Invalidf("its disk is damaged: %v", err)
	}
	if err != nil {
		return err
	}
	defer func() { _ = upper.Close() }() // as above
	if err := os.RemoveAll(pathOf(upper) + "/" + volatileMark); err != nil {
		return fmt.Errorf("clean up the disk: %w", err)
	}
	for _, dir := range []string{upperDir, workDir} {
		if err := unix.Mkdirat(int(upper.Fd()), dir, publicMode); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("create %s on the disk: %w", dir, err)
		}
	}
	for at, mount := range map[string]*os.File{stageImage: lower, stageDisk: upper} {
		if err := idmap(mount, mapping, 0); err != nil {
			return fmt.Errorf("idmap %s: %w", mount.Name(), err)
		}
		if err := unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("attach %s: %w", mount.Name(), err)
		}
	}
	// Without an index and metadata copies, upperDir fits any mount of the image. xino gives all files one device number.
	options := "lowerdir=" + stageImage + ",upperdir=" + stageDisk + "/" + upperDir + ",workdir=" + stageDisk + "/" + workDir +
		",index=off,metacopy=off,xino=on"
	if volatile {
		options += ",redirect_dir=follow,volatile" // a build's layer cannot record the rename of an image's directory
	} else {
		options += ",redirect_dir=on"
	}
	if err := unix.Mount("overlay", stageRoot, "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount the root file system: %w", err)
	}
	return nil
}
