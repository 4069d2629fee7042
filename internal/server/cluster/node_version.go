package cluster

import (
	"slices"

	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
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

// ImageFormatRelease is the first release that fetches images of types.ImageFormat.
const ImageFormatRelease = "0.5.0"

// CheckNewHost returns ErrDenied if a new node has a version that cannot use the cluster's images. A join may omit the version.
func (c *Cluster) CheckNewHost(version string) error {
	if c.ImageFormat.Load() >= types.ImageFormat && semver.IsValid("v"+version) && IsOlder(version, ImageFormatRelease) {
		return errdefs.Deniedf("version %.64s cannot fetch this cluster's images: install %s or later on this host", version, ImageFormatRelease)
	}
	return nil
}
