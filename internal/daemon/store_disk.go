package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// storeDiskFindings reports whether guests can delay the writes of one of several servers. etcd sends no heartbeats during a write.
func storeDiskFindings(cfg *config.Config) []preflight.Finding {
	dir, node := datadir.StoreDir(cfg.DataDir), filepath.Join(cfg.DataDir, "node")
	if cfg.ServerOnly || !store.IsReplicated(dir) {
		return nil
	}
	own, guests := disksOf(dir), disksOf(node)
	if len(guests) == 0 {
		return nil
	}
	i := slices.IndexFunc(own, func(disk string) bool { return slices.Contains(guests, disk) })
	if i < 0 {
		return []preflight.Finding{{Check: "server disk", Level: preflight.LevelOK, Detail: "guests write to another disk than the store"}}
	}
	return []preflight.Finding{{
		Check: "server disk", Level: preflight.LevelWarn,
		Detail: fmt.Sprintf("guests and the store share the disk %s, so heavy writes can cause an election", own[i]),
		Remedy: "give the store a disk of its own: drain this node, set server-only, and run the guests on other hosts",
	}}
}

// disksOf returns the names of the disks that store a path. A file system without a block device counts as a disk of its own.
func disksOf(path string) []string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return nil
	}
	return disksBelow(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)))
}

// disksBelow follows a block device of sysfs through partitions, loop devices, LVM and RAID.
func disksBelow(device string) (disks []string) {
	if resolved, err := filepath.EvalSymlinks(device); err == nil {
		device = resolved
	}
	if _, err := os.Stat(filepath.Join(device, "partition")); err == nil {
		return disksBelow(filepath.Dir(device))
	}
	if file, err := os.ReadFile(filepath.Join(device, "loop", "backing_file")); err == nil { //nolint:gosec // in sysfs
		return disksOf(filepath.Dir(strings.TrimSpace(string(file))))
	}
	parts, _ := filepath.Glob(filepath.Join(device, "slaves", "*")) // the pattern is valid
	for _, part := range parts {
		disks = append(disks, disksBelow(part)...)
	}
	if len(parts) == 0 {
		return []string{filepath.Base(device)}
	}
	return disks
}
