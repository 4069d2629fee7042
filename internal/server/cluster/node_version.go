package cluster

import (
	"slices"

	"golang.org/x/mod/semver"
)

// IsOlder reports whether a host's version precedes a release, such as 0.3.0.
func IsOlder(version, release string) bool { return semver.Compare("v"+version, "v"+release) < 0 }

// OlderThan returns the sorted names of the nodes whose version precedes a release.
func (f *NodeTable) OlderThan(release string) (names []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	current := release // most nodes have the same version, which need not be parsed again
	for _, m := range f.members {
		if v := m.record.Version; v != current && IsOlder(v, release) {
			names = append(names, m.record.Name)
		} else {
			current = v
		}
	}
	slices.Sort(names)
	return names
}
