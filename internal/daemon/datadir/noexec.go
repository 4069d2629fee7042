package datadir

import (
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/mounttable"
)

// maxAlternatives limits the file systems that CheckExecutable suggests.
const maxAlternatives = 8

// CheckExecutable returns ErrConflict if a directory is, or would be created, on a file system that is mounted noexec. The error names
// file systems that would work, and the setting that selects one.
func CheckExecutable(dir, setting string) error {
	if mountFlags(dir)&unix.ST_NOEXEC == 0 {
		return nil
	}
	var usable []string
	mounts, _ := mounttable.Visible() // they are only suggestions
	for _, m := range mounts {
		if slices.Contains([]string{"ext4", "xfs", "btrfs", "zfs"}, m.FSType) && mountFlags(m.Mountpoint)&(unix.ST_NOEXEC|unix.ST_RDONLY) == 0 {
			usable = append(usable, m.Mountpoint)
		}
	}
	where := "another file system"
	if slices.SortStableFunc(usable, func(a, b string) int { return len(a) - len(b) }); len(usable) > 0 {
		where = "one of these file systems: " + strings.Join(usable[:min(len(usable), maxAlternatives)], ", ")
	}
	return errdefs.Conflictf("a node runs programs from %s, whose file system is mounted noexec; remount it with exec, or set %s to a directory on %s", dir, setting, where)
}

// mountFlags returns the flags of the mount that has dir, or its nearest existing parent.
func mountFlags(dir string) int64 {
	var fs unix.Statfs_t
	for unix.Statfs(dir, &fs) != nil && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return fs.Flags
}
