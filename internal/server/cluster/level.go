package cluster

import (
	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// CheckNewHost returns ErrDenied for a version that the cluster refuses. A join has no level, so a host whose version is no release's is
// checked only when it connects.
func CheckNewHost(version string) error {
	if semver.IsValid("v"+version) && semver.Compare("v"+version, "v"+types.OldestRelease) < 0 {
		return types.ErrTooOld(version)
	}
	return nil
}
