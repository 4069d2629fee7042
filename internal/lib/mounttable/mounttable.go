// Package mounttable lists the mounts that this process can reach by path.
package mounttable

import (
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// Visible returns the mounts of this process, except those below a directory that another mount covers. The kernel still lists such a
// mount, although its path leads to another file system.
func Visible() ([]*mountinfo.Info, error) {
	all, err := mountinfo.GetMounts(nil)
	return visible(all), err
}

func visible(all []*mountinfo.Info) []*mountinfo.Info {
	type place struct {
		parent int
		path   string
	}
	byID, taken := make(map[int]*mountinfo.Info), make(map[place]bool)
	for _, m := range all {
		byID[m.ID], taken[place{m.Parent, m.Mountpoint}] = m, true
	}
	// covered reports whether a sibling is mounted above m. A mount on "/" covers nothing, because a process retains its root.
	covered := func(m *mountinfo.Info) bool {
		for path := m.Mountpoint; strings.LastIndexByte(path, '/') > 0; {
			if path = path[:strings.LastIndexByte(path, '/')]; taken[place{m.Parent, path}] {
				return true
			}
		}
		return false
	}
	return slices.DeleteFunc(slices.Clone(all), func(m *mountinfo.Info) bool {
		for range all { // bounded, because the root can be its own parent
			if m == nil {
				break
			}
			if covered(m) {
				return true
			}
			m = byID[m.Parent]
		}
		return false
	})
}
