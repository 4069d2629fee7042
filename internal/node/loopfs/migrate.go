package loopfs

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
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// A migration copies the plain directory into an unfinished image, marks the directory as copied, and renames the image. That rename is the
// commit: before it, a start uses the directory, and after it, a start deletes the marked directory.
const (
	copiedMark = ".copied"
	newSuffix  = ".new" // of the unfinished image's mount point
	oldSuffix  = ".old" // of the directory while it is deleted
)

// CheckMigration returns ErrConflict unless the node's data is in a plain directory that can move into an image.
func (s Disk) CheckMigration() error {
	if err := s.finishMigration(); err != nil {
		return err
	}
	has, err := s.inspect()
	var node, parent unix.Stat_t
	switch {
	case err != nil:
		return err
	case has.image:
		return errdefs.Conflictf("the node's data is already in %s", s.image)
	case !has.plain:
		return errdefs.Conflictf("%s has no data to migrate: start the daemon with --storage image", s.node)
	case unix.Lstat(s.node, &node) != nil || unix.Stat(filepath.Dir(s.node), &parent) != nil || node.Dev != parent.Dev || node.Mode&unix.S_IFMT != unix.S_IFDIR:
		return errdefs.Conflictf("%s is a mount point or a link: format that disk with XFS instead", s.node)
	}
	return nil
}

// Migrate moves the node's data into a new image, and mounts it. After an error, the data is complete in one of the two places.
//
// Preconditions: CheckMigration has passed, no process uses the directory, and nothing is mounted below it.
func (s Disk) Migrate(ctx context.Context) error {
	if err := s.abortMigration(ctx); err != nil {
		return err
	}
	if err := s.copyIntoImage(ctx); err != nil {
		return errors.Join(err, s.abortMigration(context.WithoutCancel(ctx)))
	}
	if err := durable.Write(filepath.Join(s.node, copiedMark), nil, 0o600); err != nil {
		return err
	}
	if err := durable.Move(s.unfinished(), s.image); err != nil {
		return err
	}
	if err := s.finishMigration(); err != nil {
		return err
	}
	return s.open(ctx)
}

// staging returns the unfinished image as a disk.
func (s Disk) staging() Disk {
	return Disk{image: s.unfinished(), node: s.node + newSuffix, log: s.log}
}

func (s Disk) copyIntoImage(ctx context.Context) error {
	used, allocated, err := survey(s.node)
	if err != nil {
		return err
	}
	used += used / 16 // for XFS's metadata
	size, err := s.sizeFor(used)
	if err != nil {
		return err
	}
	if size < used {
		return errdefs.Invalidf("storage-size %s: the node's data needs %s", types.FormatBytes(size), types.FormatBytes(used))
	}
	if err := s.format(ctx, size); err != nil {
		return err
	}
	to := s.staging()
	if err := to.open(ctx); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "cp", "-a", s.node+"/.", to.node).CombinedOutput(); err != nil { //nolint:gosec // paths of ours
		return fmt.Errorf("copy %s: %w: %.500s", s.node, err, strings.TrimSpace(string(out)))
	}
	for _, name := range allocated { // cp turns reserved space into holes
		if err := allocate(filepath.Join(to.node, name), 0); err != nil {
			return err
		}
	}
	if err := errors.Join(os.RemoveAll(filepath.Join(to.node, copiedMark)), syncFS(to.node)); err != nil {
		return err
	}
	return errors.Join(to.close(ctx), os.Remove(to.node))
}

// syncFS flushes a directory's file system. Unlike an unmount, it reports write errors.
func syncFS(dir string) error {
	f, err := os.Open(dir) //nolint:gosec // our own mount point
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(f.Fd())), f.Close())
}

// survey returns the disk usage of a tree in bytes, and the relative paths of its large files that have no holes.
func survey(dir string) (used int64, allocated []string, err error) {
	linked := map[uint64]bool{}
	var device uint64
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err = errors.Join(err, unix.Lstat(path, &st)); err != nil || linked[st.Ino] {
			return err
		}
		if path == dir {
			device = st.Dev
		} else if st.Dev != device {
			return errdefs.Conflictf("a file system is mounted at %s: unmount it first", path)
		}
		regular := st.Mode&unix.S_IFMT == unix.S_IFREG
		if regular && st.Nlink > 1 {
			linked[st.Ino] = true
		}
		if regular && st.Size >= 1<<20 && st.Blocks*512 >= st.Size {
			allocated = append(allocated, strings.TrimPrefix(path, dir))
		}
		used += st.Blocks*512 + 512 // and its inode
		return nil
	})
	return used, allocated, err
}

// abortMigration unmounts and deletes an unfinished image.
func (s Disk) abortMigration(ctx context.Context) error {
	to := s.staging()
	if _, err := os.Stat(to.image); err == nil {
		if err := to.close(ctx); err != nil {
			return err
		}
	}
	for _, name := range []string{to.image, to.node} {
		if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the unfinished storage image: %w", err)
		}
	}
	return nil
}

// finishMigration deletes the plain directory of a committed migration. Without a commit it deletes the mark, because the copy will be
// out of date.
func (s Disk) finishMigration() error {
	mark := filepath.Join(s.node, copiedMark)
	if !HasImage(filepath.Dir(s.image)) {
		return os.RemoveAll(mark)
	}
	if _, err := os.Lstat(mark); err == nil {
		if err := durable.Move(s.node, s.node+oldSuffix); err != nil {
			return err
		}
	}
	return os.RemoveAll(s.node + oldSuffix)
}
