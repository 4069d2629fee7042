package types

import (
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Level identifies the features of a host's version. A host has all features of its level and of the lower ones. Facts about a host, such as
// KVM, are engine capabilities instead.
//
// Release 0.1 has level 0, and releases 0.2 to 0.5 have levels 2 to 5. Each later change that adds a feature adds a level.
type Level int

const (
	// CurrentLevel is the level of this build.
	CurrentLevel Level = 7
	// OldestLevel is the level of the previous release, OldestRelease. A server refuses the hosts of earlier ones.
	OldestLevel Level = 6
	// OldestRelease is the first release of OldestLevel.
	OldestRelease = "0.6.0"
	// AgentLevel is the level of the newest change to the guest agent for which operators should update their templates.
	AgentLevel Level = 7
	// ClusterLevel is the level of the newest format that needs a finished upgrade. Every supported release reads it.
	ClusterLevel Level = 5
)

// Feature is something that the hosts of some supported release lack.
type Feature uint8

// The features of nodes. Append new ones: records store their numbers, and those of older records have other meanings.
const (
	FeatureDockerService Feature = iota + 23
	FeatureGPUs
	FeatureModifiers
	FeatureBuildLogins
)

// features has the level that introduced each feature, and a clause that describes an older version.
//
//nolint:gochecknoglobals // a constant table
var features = [...]struct {
	level   Level
	without string
}{
	FeatureDockerService: {7, "cannot start Docker without the image's other services"},
	FeatureGPUs:          {7, "knows no GPUs"},
	FeatureModifiers:     {7, "expands only the modifiers :- and :+"},
	FeatureBuildLogins:   {7, "would give a password within a URL to sandboxes"},
}

// Level returns the level that introduced the feature.
func (f Feature) Level() Level { return features[f].level }

// Missing explains that a host lacks the feature. The text follows the host's name.
func (f Feature) Missing() string {
	return fmt.Sprintf("runs an earlier version, which %s: upgrade it", features[f].without)
}

// Has reports whether hosts of the level have a feature.
func (l Level) Has(f Feature) bool { return l >= f.Level() }

// Has reports whether the node's version has a feature.
func (n *Node) Has(f Feature) bool { return n.Level.Has(f) }

// Require returns ErrUnsupported if the node's version lacks a feature.
func (n *Node) Require(f Feature) error {
	if n.Has(f) {
		return nil
	}
	return errdefs.Unsupportedf("node %s %s", n.Name, f.Missing())
}

// ErrTooOld returns the error for a host of a release before OldestRelease. It is ErrDenied.
func ErrTooOld(version string) error {
	return errdefs.Deniedf("this host runs version %.64q, and the server works only with %s or later: install the server's version on it and restart it. "+
		"To upgrade a whole cluster, first upgrade all hosts to %[2]s, or stop every daemon, replace every binary and start the servers first", version, OldestRelease)
}

// Features is a set of features.
type Features uint64

// Contains reports whether f is in the set.
func (s Features) Contains(f Feature) bool { return s&(1<<f) != 0 }

// With returns the set with f.
func (s Features) With(f Feature) Features { return s | 1<<f }

// firstAbove returns the first feature of the set that hosts of a level lack.
func (s Features) firstAbove(l Level) (Feature, bool) {
	for f := Feature(0); l < CurrentLevel && int(f) < len(features); f++ {
		if s.Contains(f) && !l.Has(f) {
			return f, true
		}
	}
	return 0, false
}
