package debootstrap

import (
	"fmt"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/mounttable"
)

// UnmountBelow unmounts everything below dir and verifies the result, so that deleting dir cannot affect other file systems.
func UnmountBelow(dir string) error {
	for range 8 { // an unmount can uncover other mounts
		mounts, err := mounttable.Visible()
		if err != nil {
			return fmt.Errorf("read mounts: %w", err)
		}
		points := MountsBelow(mounts, dir)
		if len(points) == 0 {
			return nil
		}
		for _, point := range points {
			if err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
				return fmt.Errorf("unmount %s: %w", point, err)
			}
		}
	}
	return errdefs.Conflictf("something keeps mounting file systems below %s", dir)
}

// MountsBelow returns the mount points below dir, the deepest first.
func MountsBelow(mounts []*mountinfo.Info, dir string) []string {
	var points []string
	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, dir+"/") {
			points = append(points, m.Mountpoint)
		}
	}
	// Of two mounts at the same point, the later one is on top.
	slices.Reverse(points)
	slices.SortStableFunc(points, func(a, b string) int { return strings.Count(b, "/") - strings.Count(a, "/") })
	return points
}
