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
	// AgentLevel is the level of the newest change to the guest agent for which operators should update their templates.
	AgentLevel Level = 7
	// ClusterLevel is the level of the newest feature that needs a finished upgrade.
	ClusterLevel Level = 5
	// ClusterRelease is the first release of ClusterLevel.
	ClusterRelease = "0.5.0"
)

// Feature is something that the hosts of some supported release lack.
type Feature uint8

// The features. Append new ones, because records store their numbers. Those that Cluster.Allows or Cluster.Finished checks need a finished
// upgrade, because they rule out a return to an older release.
const (
	FeatureEgressRules Feature = iota
	FeatureBuildStages
	FeatureBuildEnv
	FeatureRecoveryPoints
	FeatureStartup
	FeatureSubPaths
	FeatureOwnTokens
	FeatureEncryptedCopies
	FeatureTokenHolders
	FeatureTerms
	FeatureSetMetadata
	FeatureListImages
	FeatureLiveMount
	FeatureUnmount
	FeatureCauses
	FeatureIncrementalCheckpoints
	FeatureBucketImages
	FeatureChunkDigests
	FeatureGrants
	FeatureHiddenImageNames

	FeatureDockerMode
	FeatureResize
	FeatureSystemd

	FeatureDockerService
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
	FeatureOwnTokens:       {2, "cannot protect the sandbox's tokens and checkpoint copies"},
	FeatureEncryptedCopies: {2, "cannot read encrypted copies in the bucket"},

	FeatureEgressRules:            {3, "cannot enforce outbound rules"},
	FeatureBuildStages:            {3, "cannot build this template"},
	FeatureTokenHolders:           {3, "rejects tokens that are bound to a holder"},
	FeatureTerms:                  {3, "accepts the commands of a deposed leader"},
	FeatureSetMetadata:            {3, "cannot change the metadata of a sandbox"},
	FeatureListImages:             {3, "cannot list its images"},
	FeatureIncrementalCheckpoints: {3, "cannot read checkpoints that share files"},
	FeatureBucketImages:           {3, "cannot fetch an evicted image from the bucket"},

	FeatureRecoveryPoints: {4, "has no recovery points"},
	FeatureStartup:        {4, "cannot run the template's start command at boot"},
	FeatureSubPaths:       {4, "cannot mount a subpath of a volume"},
	FeatureLiveMount:      {4, "cannot mount a volume in a running sandbox"},
	FeatureResize:         {4, "cannot resize or reboot a sandbox"},

	FeatureBuildEnv:         {5, "would give build-only variables to sandboxes"},
	FeatureUnmount:          {5, "cannot remove a mount"},
	FeatureCauses:           {5, "stores no causes, and cannot take over an ended sandbox"},
	FeatureChunkDigests:     {5, "cannot fetch an image by the digest of its chunk list"},
	FeatureGrants:           {5, "presents no grants to its peers"},
	FeatureHiddenImageNames: {5, "cannot fetch an image whose name in the bucket hides its digest"},

	FeatureDockerMode: {6, "cannot build in the image mode docker"},
	FeatureSystemd:    {6, "cannot run systemd"},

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

// Features is a set of features.
type Features uint64

// Contains reports whether f is in the set.
func (s Features) Contains(f Feature) bool { return s&(1<<f) != 0 }

// With returns the set with f.
func (s Features) With(f Feature) Features { return s | 1<<f }

// Without returns the set without f.
func (s Features) Without(f Feature) Features { return s &^ (1 << f) }

// firstAbove returns the first feature of the set that hosts of a level lack.
func (s Features) firstAbove(l Level) (Feature, bool) {
	for f := Feature(0); l < CurrentLevel && int(f) < len(features); f++ {
		if s.Contains(f) && !l.Has(f) {
			return f, true
		}
	}
	return 0, false
}
