// Package loopfs stores a node's files in a loop-mounted XFS image, for hosts whose file system does not support reflinks.
package loopfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

// Disk is the node's storage: the subdirectory "node" of the data directory, or an XFS file system mounted there and backed by storage.img
// in the data directory. The image contains all of the node's files, so that the journal and the data it describes are kept or lost
// together.
//
// The mount outlives the process, because sandboxes write to it while the daemon is down. A start reuses the mount or recreates it after a
// reboot, and Purge removes it. The kernel detaches the loop device at the last unmount, so a crash never leaks one.
type Disk struct {
	// image is the backing file and node is the mount point. Both are absolute and free of symbolic links.
	image, node string
	// size is the desired size of the file system in bytes. 0 lets it grow on demand.
	size     int64
	headroom int64
	log      *slog.Logger
}

// minImageBytes is the minimum size that mkfs.xfs accepts plus a margin, in bytes.
const minImageBytes = 512 << 20

// Values of [Settings.Mode]. With any other value, a data directory keeps its layout, and a new one gets an image if it profits.
const (
	modeDir   = "dir"
	modeImage = "image"
)

// Settings are the daemon's settings for the node's storage.
type Settings struct {
	DataDir string
	// Mode is the value of the storage setting.
	Mode string
	// Size is the image's size in bytes. 0 lets it grow on demand.
	Size int64
	// Headroom is the free space in bytes that a growing image keeps, if that is more than MinHeadroom.
	Headroom int64
}

// Of returns the disk of a data directory, which must exist.
func Of(cfg Settings, log *slog.Logger) (Disk, error) {
	dir, err := filepath.EvalSymlinks(cfg.DataDir)
	if err != nil {
		return Disk{}, fmt.Errorf("find data directory: %w", err)
	}
	return Disk{
		image: filepath.Join(dir, imageFile), node: filepath.Join(dir, "node"), size: cfg.Size, headroom: cfg.Headroom, log: log,
	}, nil
}

// imageFile is the name of the image in the data directory.
const imageFile = "storage.img"

// Prepare sets up the node's directory according to the settings. It calls making before it creates an image, which is slow.
func Prepare(ctx context.Context, cfg Settings, log *slog.Logger, making func()) error {
	s, err := Of(cfg, log)
	if err != nil {
		return err
	}
	if err := errors.Join(s.abortMigration(ctx), s.finishMigration()); err != nil {
		return err
	}
	has, err := s.inspect()
	if err != nil {
		return err
	}
	wanted, err := choose(cfg.Mode, cfg.DataDir, has)
	switch {
	case err != nil:
		return err
	case has.image:
		return s.open(ctx)
	case !wanted && !profits(cfg):
		return nil
	}
	making()
	if err = s.createAndOpen(ctx); err != nil && !wanted && ctx.Err() == nil {
		log.WarnContext(ctx, "cannot use a storage image, so pauses and forks copy files", slog.Any("err", err))
		return nil
	}
	return err
}

func (s Disk) createAndOpen(ctx context.Context) error {
	if err := s.create(ctx); err != nil {
		return fmt.Errorf("create %s: %w", s.image, err)
	}
	if err := s.open(ctx); err != nil {
		return errors.Join(err, os.Remove(s.image))
	}
	return nil
}

// dirState is the state of a data directory.
type dirState struct {
	// image and mounted report whether the image exists and is mounted. plain reports whether the node's directory has files outside the
	// image.
	image, mounted, plain bool
}

func (s Disk) inspect() (dirState, error) {
	var has dirState
	_, err := os.Stat(s.image)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return dirState{}, fmt.Errorf("stat %s: %w", s.image, err)
	}
	has.image = err == nil
	if has.image {
		if has.mounted, err = s.mounted(); err != nil {
			return dirState{}, err
		}
	}
	if !has.mounted {
		entries, err := os.ReadDir(s.node)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return dirState{}, fmt.Errorf("read %s: %w", s.node, err)
		}
		has.plain = len(entries) > 0
	}
	return has, nil
}

// choose decides whether to use the image. It returns ErrConflict if the directory's contents contradict the setting.
func choose(setting, dir string, has dirState) (image bool, err error) {
	again := fmt.Sprintf("choose another --data-dir, or delete all of its data with `cloister down --purge --data-dir %s`", dir)
	switch {
	case has.image && has.plain:
		return false, errdefs.Conflictf("data directory %s has both %s and files in node, which the image would hide: move one of them away", dir, imageFile)
	case setting == modeDir && has.image:
		return false, errdefs.Conflictf("storage %q: the sandboxes and templates of data directory %s are in its %s: omit the setting, %s", setting, dir, imageFile, again)
	case setting == modeImage && has.plain:
		return false, errdefs.Conflictf("storage %q: data directory %s already stores its sandboxes and templates in a plain directory: omit the setting, or run `cloister migrate-storage`", setting, dir)
	}
	return has.image || setting == modeImage, nil
}

// Wanted reports whether a start with these settings would use an image.
func Wanted(cfg Settings) bool {
	return cfg.Mode == modeImage || HasImage(cfg.DataDir) || profits(cfg)
}

// HasImage reports whether a data directory has a storage image.
func HasImage(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, imageFile))
	return err == nil
}

// create creates the image. It gets its final name only when it is complete.
func (s Disk) create(ctx context.Context) error {
	size, err := s.sizeFor(0)
	if err != nil {
		return err
	}
	if err = s.format(ctx, size); err == nil {
		err = durable.Move(s.unfinished(), s.image)
	}
	if err != nil {
		_ = os.Remove(s.unfinished()) // may not exist
		return err
	}
	s.log.InfoContext(ctx, "storage image created", slog.String("path", s.image), slog.Int64("bytes", size))
	return nil
}

// unfinished returns the path of an image that is being created.
func (s Disk) unfinished() string { return s.image + ".new" }

// format creates the unfinished image with an empty file system.
func (s Disk) format(ctx context.Context, size int64) error {
	mkfs, err := exec.LookPath("mkfs.xfs")
	if err != nil {
		return errdefs.Unsupportedf("mkfs.xfs is not installed: `apt-get install -y xfsprogs` (or your distribution's package xfsprogs)")
	}
	if err := makeSparse(s.unfinished(), size); err != nil {
		return err
	}
	// The sector size matches the loop device's block size. Smaller sectors would cause read-modify-write cycles.
	args := append(s.geometry(size), "-q", "-m", "reflink=1", "-s", fmt.Sprintf("size=%d", loopBlock), s.unfinished())
	if err := runTool(ctx, mkfs, args...); err != nil {
		return err
	}
	if err := allocate(s.unfinished(), 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // after mkfs, which punches holes
		return err
	}
	return nil
}

// geometry returns the arguments of mkfs.xfs for what a file system retains when it grows.
func (s Disk) geometry(size int64) []string {
	const (
		maxGroup = 512 << 30 // XFS allows 1 TiB
		// mkfs.xfs gives the log 1/logPart of the size, and at least minLog.
		logPart, minLog, maxLog = 2048, 64 << 20, 1 << 30
	)
	// Growth adds allocation groups of the same size, so two large ones keep their number low.
	args := []string{"-d", fmt.Sprintf("agcount=%d", max(2, size/maxGroup+1))}
	free, _ := hoststat.FreeBytes(filepath.Dir(s.image)) // 0 after an error
	if log := min(free/logPart, maxLog); s.size == 0 && log > minLog {
		args = append(args, "-l", fmt.Sprintf("size=%dm", log>>20))
	}
	return args
}

// sizeFor returns the size of a new image for data bytes of files.
func (s Disk) sizeFor(data int64) (int64, error) {
	if s.size != 0 {
		return s.size, s.checkSpace(s.size)
	}
	dir := filepath.Dir(s.image)
	free, err := hoststat.FreeBytes(dir)
	if err != nil {
		return 0, err
	}
	if need := data + 2*minImageBytes; free < need {
		return 0, errdefs.Exhaustedf("%s are free in %s: an image needs at least %s", types.FormatBytes(free), dir, types.FormatBytes(need))
	}
	return (data + min(max(initialBytes, free/maxGrowth), maxInitial, (free-data)/2)) / growthUnit * growthUnit, nil
}

// checkSpace checks that the host's disk has space for the image to grow to its full size. Otherwise guests would lose data: the image's file
// system would accept writes that later fail. Errors: ErrExhausted.
func (s Disk) checkSpace(more int64) error {
	free, err := hoststat.FreeBytes(filepath.Dir(s.image))
	if err != nil {
		return err
	}
	if more > free {
		size, room := types.FormatBytes(s.size), types.FormatBytes(free)
		return errdefs.Exhaustedf("storage-size %s: only %s more are free in %s: choose a smaller size, or omit the setting", size, room, filepath.Dir(s.image))
	}
	return nil
}

func makeSparse(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) //nolint:gosec // in our own directory
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Close())
}

// toolTimeout limits one run of an XFS tool.
const toolTimeout = 2 * time.Minute

// runTool runs a command. Its error includes the command's output.
func runTool(ctx context.Context, name string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput() //nolint:gosec // xfsprogs, with paths of ours
	if err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(name), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// open mounts the image if necessary and grows it to the configured size. On failure it undoes its own mount.
func (s Disk) open(ctx context.Context) error {
	if err := os.MkdirAll(s.node, 0o700); err != nil {
		return fmt.Errorf("create mount point: %w", err)
	}
	if err := s.enlarge(); err != nil {
		return err
	}
	mounted, err := s.mounted()
	if err != nil {
		return err
	}
	if mounted {
		s.reserve(ctx)
		return s.grow(ctx)
	}
	if err := s.mount(ctx); err != nil {
		return err
	}
	s.reserve(ctx)
	if err := s.grow(ctx); err != nil {
		return errors.Join(err, s.close(context.WithoutCancel(ctx)))
	}
	s.log.InfoContext(ctx, "storage image mounted", slog.String("path", s.image))
	return nil
}

// reserve restores the holes of the mounted image to those below its balloon. An image of a fixed size has no balloon.
func (s Disk) reserve(ctx context.Context) {
	dir := filepath.Dir(s.image)
	var err error
	switch returned := Returned(dir); {
	case returned == 0:
	case s.size != 0:
		err = s.deflate(returned)
	default:
		err = s.inflate(0) // completes an interrupted Shrink
	}
	if err = errors.Join(err, Reserve(dir)); err != nil {
		s.log.WarnContext(ctx, "storage image is sparse, so a full host disk can lose writes", slog.Any("err", err))
	}
}

// enlarge extends the file to the configured size. It returns ErrInvalid if the file is larger.
func (s Disk) enlarge() error {
	var st unix.Stat_t
	if err := unix.Stat(s.image, &st); err != nil {
		return fmt.Errorf("stat the storage image: %w", err)
	}
	switch {
	case s.size == 0 || st.Size == s.size:
		return nil
	case st.Size > s.size:
		is, want := types.FormatBytes(st.Size), types.FormatBytes(s.size)
		return errdefs.Invalidf("storage-size %s: %s has %s and cannot shrink: omit the setting, or choose at least that size", want, s.image, is)
	}
	if err := s.checkSpace(s.size - st.Blocks*512); err != nil {
		return err
	}
	if err := errors.Join(os.Truncate(s.image, s.size), allocate(s.image, 0)); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("grow the storage image: %w", err)
	}
	return nil
}

// grow expands the mounted file system to fill its file. It is idempotent, because an earlier start may have been killed between any two
// steps.
func (s Disk) grow(ctx context.Context) error {
	if s.size == 0 {
		return nil
	}
	return s.fillFile(ctx)
}

// fillFile expands the mounted file system to the size of its file.
func (s Disk) fillFile(ctx context.Context) error {
	tool, err := exec.LookPath("xfs_growfs")
	if err != nil {
		return errdefs.Unsupportedf("cannot grow %s: xfs_growfs is not installed: `apt-get install -y xfsprogs`", s.image)
	}
	if err := s.updateCapacity(); err != nil {
		return err
	}
	if err := runTool(ctx, tool, "-d", s.node); err != nil {
		return err
	}
	return s.writeSuperblock()
}

// mount attaches the image to a loop device, unless another mount namespace has it attached, and mounts it.
func (s Disk) mount(ctx context.Context) error {
	dev, err := attached(s.image)
	if err == nil && dev == nil {
		dev, err = attach(ctx, s.image)
	}
	if err != nil {
		return err
	}
	defer func() { _ = dev.Close() }() // the mount keeps the device open
	// By default, XFS preallocates up to a growing file's size. One write could then take most of reserved-disk.
	err = s.mountAfterCrash(ctx, func() error { return unix.Mount(dev.Name(), s.node, "xfs", unix.MS_NOATIME, "allocsize=1m") })
	switch {
	case errors.Is(err, unix.ENODEV):
		return errdefs.Unsupportedf("this kernel has no XFS: load the module xfs, or use --storage dir")
	case errors.Is(err, unix.EPERM):
		return errdefs.Deniedf("mount %s: %v: in a container, give it the capability SYS_ADMIN, or use --storage dir", dev.Name(), err)
	case err != nil:
		return fmt.Errorf("mount %s at %s: %w", dev.Name(), s.node, err)
	}
	// Where the parent is shared, copies of the mount in other namespaces would keep it alive after Purge.
	if err := unix.Mount("", s.node, "", unix.MS_PRIVATE, ""); err != nil {
		return errors.Join(fmt.Errorf("make the mount of %s private: %w", s.node, err), unix.Unmount(s.node, unix.MNT_DETACH))
	}
	return os.Chmod(s.node, 0o700) //nolint:gosec // a directory
}

// unmountTime is how long the processes of stopped sandboxes may keep the file system busy.
const unmountTime = 10 * time.Second

// close unmounts the image, which detaches its loop device.
func (s Disk) close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, unmountTime)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		mounted, err := s.mounted()
		if err != nil || !mounted {
			return err
		}
		err = unix.Unmount(s.node, unix.UMOUNT_NOFOLLOW)
		if err == nil {
			continue // there may be another mount underneath
		}
		if !errors.Is(err, unix.EBUSY) {
			return fmt.Errorf("unmount %s: %w", s.node, err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("unmount %s: %w: files there are still in use; `fuser -vm %s` lists the processes", s.node, err, s.node)
		}
	}
}

// Purge unmounts and deletes the image, and what an interrupted start or migration has left.
func (s Disk) Purge(ctx context.Context) error {
	if _, err := os.Stat(s.image); err == nil {
		if err := s.close(ctx); err != nil {
			return err
		}
	}
	if err := s.abortMigration(ctx); err != nil {
		return err
	}
	for _, name := range []string{s.image, s.node + oldSuffix} {
		if err := os.RemoveAll(name); err != nil {
			return fmt.Errorf("remove storage image: %w", err)
		}
	}
	return nil
}

// OpenForPurge mounts the image before a purge, because its journal lists what else to remove. An image that cannot be mounted is deleted
// unread.
func (s Disk) OpenForPurge(ctx context.Context) {
	has, err := s.inspect()
	if err == nil && has.image && !has.mounted && !has.plain {
		s.size = 0 // a bad setting must not block the purge
		err = s.open(ctx)
	}
	if err != nil {
		s.log.WarnContext(ctx, "storage image is unreadable, deleting it unread", slog.Any("err", err))
	}
}
