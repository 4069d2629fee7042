package types

import (
	"encoding/json"
	"slices"
)

// Releases up to 0.5 have no levels. This file translates to and from the fields that they use instead. It needs no change for a new feature.

// ownTokensRights is the value of the field "rights" for nodes with FeatureOwnTokens. It must not rise: old servers would then not restore
// the checkpoints of new nodes on old ones.
const ownTokensRights = 2

// legacyFlag is how releases up to 0.5 announce and store a feature of a node.
type legacyFlag struct {
	feature    Feature
	capability string
	stored     *bool
}

// StoredNode is the stored form of a Node.
type StoredNode struct {
	Node

	Rights          int32 `json:"rights,omitempty"`
	FiltersEgress   bool  `json:"filters_egress,omitempty"`
	BuildsStages    bool  `json:"builds_stages,omitempty"`
	FiltersBuildEnv bool  `json:"filters_build_env,omitempty"`
	Recovers        bool  `json:"recovers,omitempty"`
	StoresCauses    bool  `json:"stores_causes,omitempty"`
	RunsStartup     bool  `json:"runs_startup,omitempty"`
	MountsSubPaths  bool  `json:"mounts_sub_paths,omitempty"`
}

func (s *StoredNode) flags() []legacyFlag {
	return []legacyFlag{
		{FeatureEgressRules, "egress_rules", &s.FiltersEgress},
		{FeatureBuildStages, "build_stages", &s.BuildsStages},
		{FeatureBuildEnv, "build_env", &s.FiltersBuildEnv},
		{FeatureRecoveryPoints, "recovery_points", &s.Recovers},
		{FeatureCauses, "causes", &s.StoresCauses},
		{FeatureStartup, "startup", &s.RunsStartup},
		{FeatureSubPaths, "sub_paths", &s.MountsSubPaths},
	}
}

// Legacy returns the rights and the engine capabilities with which a node announces its level to old servers.
func (l Level) Legacy() (rights int32, capabilities []string) {
	if l.Has(FeatureOwnTokens) {
		rights = ownTokensRights
	}
	for _, f := range new(StoredNode).flags() {
		if l.Has(f.feature) {
			capabilities = append(capabilities, f.capability)
		}
	}
	return rights, capabilities
}

// LegacyLevel is the inverse of Level.Legacy.
func LegacyLevel(rights int32, capabilities []string) (l Level) {
	if rights >= ownTokensRights {
		l = FeatureOwnTokens.Level()
	}
	for _, f := range new(StoredNode).flags() {
		if slices.Contains(capabilities, f.capability) {
			l = max(l, f.feature.Level())
		}
	}
	return l
}

// Stored returns the stored form of the node.
func (n *Node) Stored() StoredNode {
	s := StoredNode{Node: *n}
	s.Rights, _ = n.Level.Legacy()
	for _, f := range s.flags() {
		*f.stored = n.Has(f.feature)
	}
	return s
}

// Loaded returns the node. It derives the level if an old server has written the record.
func (s *StoredNode) Loaded() Node {
	var capabilities []string
	for _, f := range s.flags() {
		if *f.stored {
			capabilities = append(capabilities, f.capability)
		}
	}
	n := s.Node
	n.Level = max(n.Level, LegacyLevel(s.Rights, capabilities))
	return n
}

// plainCompatibility is a Compatibility without its JSON methods.
type plainCompatibility Compatibility

// storedCompatibility is the stored form of a Compatibility. Its Needs has only the features that have no field of their own.
type storedCompatibility struct {
	plainCompatibility

	Rights        int  `json:"rights,omitempty"`
	NeedsFilter   bool `json:"needs_filter,omitempty"`
	NeedsRecovery bool `json:"needs_recovery,omitempty"`
	NeedsSubPaths bool `json:"needs_sub_paths,omitempty"`
}

func (s *storedCompatibility) flags() map[Feature]*bool {
	return map[Feature]*bool{FeatureEgressRules: &s.NeedsFilter, FeatureRecoveryPoints: &s.NeedsRecovery, FeatureSubPaths: &s.NeedsSubPaths}
}

// MarshalJSON implements json.Marshaler.
func (m *Compatibility) MarshalJSON() ([]byte, error) {
	s := storedCompatibility{plainCompatibility: plainCompatibility(*m)}
	if s.Needs.Contains(FeatureOwnTokens) {
		s.Rights, s.Needs = ownTokensRights, s.Needs.Without(FeatureOwnTokens)
	}
	for f, stored := range s.flags() {
		*stored, s.Needs = s.Needs.Contains(f), s.Needs.Without(f)
	}
	return json.Marshal(s)
}

// UnmarshalJSON implements json.Unmarshaler.
func (m *Compatibility) UnmarshalJSON(data []byte) error {
	var s storedCompatibility
	if err := json.Unmarshal(data, &s); err != nil {
		return err
	}
	if s.Rights > 0 {
		s.Needs = s.Needs.With(FeatureOwnTokens)
	}
	for f, stored := range s.flags() {
		if *stored {
			s.Needs = s.Needs.With(f)
		}
	}
	*m = Compatibility(s.plainCompatibility)
	return nil
}

// Formats returns the checkpoint format and the image format that a cluster of the level writes. Nodes receive these, and the store has them
// for old servers.
func (l Level) Formats() (checkpoints, images int64) {
	checkpoints, images = 1, 1
	if l.Has(FeatureIncrementalCheckpoints) {
		checkpoints = CheckpointFormat
	}
	if l.Has(FeatureChunkDigests) {
		images = ImageFormat
	}
	return checkpoints, images
}

// LegacyFinishedLevel returns the finished level of a cluster in which an old server has stored the given formats.
func LegacyFinishedLevel(checkpoints, images int64) Level {
	switch {
	case images > 1:
		return FeatureChunkDigests.Level()
	case checkpoints > 1:
		return FeatureIncrementalCheckpoints.Level()
	}
	return 0
}
