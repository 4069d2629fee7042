package cluster

import (
	"slices"

	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Finished returns the level of the cluster's last finished upgrade. It never falls, whatever a node reports, so security checks use it.
func (c *Cluster) Finished() types.Level { return types.Level(c.finished.Load()) }

// SetFinished records a finished upgrade. The caller must have stored it.
func (c *Cluster) SetFinished(l types.Level) { c.finished.Store(int64(l)) }

// Level returns the level whose data the cluster may write. It is below Finished while a node of a lower level is a member.
func (c *Cluster) Level() types.Level { return min(c.Finished(), c.Nodes.lowestLevel()) }

// Allows reports whether the cluster may use a feature that needs a finished upgrade.
func (c *Cluster) Allows(f types.Feature) bool { return c.Level().Has(f) }

// CheckNewHost returns ErrDenied for a version that the cluster refuses. A join has no level, so a host whose version is no release's is
// checked only when it connects.
func CheckNewHost(version string) error {
	if semver.IsValid("v"+version) && semver.Compare("v"+version, "v"+types.OldestRelease) < 0 {
		return types.ErrTooOld(version)
	}
	return nil
}

// Below returns the sorted names of the nodes whose level is below l.
func (f *NodeTable) Below(l types.Level) (names []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.members {
		if m.record.Level < l {
			names = append(names, m.record.Name)
		}
	}
	slices.Sort(names)
	return names
}

func (f *NodeTable) lowestLevel() types.Level {
	f.mu.Lock()
	defer f.mu.Unlock()
	lowest := types.CurrentLevel
	for level, count := range f.levels {
		if count > 0 {
			lowest = min(lowest, level)
		}
	}
	return lowest
}
