package types

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestEveryFeatureHasALevel(t *testing.T) {
	for f, row := range features {
		if row.level < 1 || row.level > CurrentLevel || row.without == "" {
			t.Errorf("feature %d: %+v", f, row)
		}
	}
}

// TestLevelsOfReleases has what the nodes of each release announce, and what its servers store about them.
func TestLevelsOfReleases(t *testing.T) {
	for _, tt := range []struct {
		level        Level
		rights       int32
		capabilities []string
		record       string
	}{
		{0, 0, nil, `{}`},
		{2, 2, nil, `{"rights":2}`},
		{3, 2, []string{"egress_rules", "build_stages"}, `{"rights":2,"filters_egress":true,"builds_stages":true}`},
		{
			4, 2,
			[]string{"egress_rules", "build_stages", "recovery_points", "startup", "sub_paths"},
			`{"rights":2,"filters_egress":true,"builds_stages":true,"recovers":true,"runs_startup":true,"mounts_sub_paths":true}`,
		},
		{
			5, 2,
			[]string{"egress_rules", "build_stages", "build_env", "recovery_points", "causes", "startup", "sub_paths"},
			`{"rights":2,"filters_egress":true,"builds_stages":true,"filters_build_env":true,"recovers":true,"stores_causes":true,"runs_startup":true,"mounts_sub_paths":true}`,
		},
	} {
		if got := LegacyLevel(tt.rights, append([]string{"kvm"}, tt.capabilities...)); got != tt.level {
			t.Errorf("level %d is announced as level %d", tt.level, got)
		}
		if rights, capabilities := tt.level.Legacy(); rights != tt.rights || !slices.Equal(capabilities, tt.capabilities) {
			t.Errorf("level %d announces %d and %v", tt.level, rights, capabilities)
		}
		var old StoredNode
		if err := json.Unmarshal([]byte(tt.record), &old); err != nil {
			t.Fatal(err)
		}
		n := old.Loaded()
		old.Level = tt.level
		if diff := cmp.Diff(old, n.Stored()); diff != "" {
			t.Errorf("the record of level %d (-want +got):\n%s", tt.level, diff)
		}
	}
}

func TestStoredCompatibility(t *testing.T) {
	plain := &Compatibility{Architecture: "amd64"}
	for text, want := range map[string]*Compatibility{
		`{"architecture":"amd64"}`:                                              plain,
		`{"architecture":"amd64","rights":2,"needs_filter":true}`:               plain.Needing(FeatureOwnTokens).Needing(FeatureEgressRules),
		`{"architecture":"amd64","needs_recovery":true,"needs_sub_paths":true}`: plain.Needing(FeatureRecoveryPoints).Needing(FeatureSubPaths),
		`{"architecture":"amd64","needs":16}`:                                   plain.Needing(FeatureStartup),
	} {
		var got *Compatibility
		if err := json.Unmarshal([]byte(text), &got); err != nil || !cmp.Equal(got, want) {
			t.Errorf("%s is read as %+v, %v", text, got, err)
		}
		if written, err := json.Marshal(want); err != nil || string(written) != text {
			t.Errorf("%s is written as %s, %v", text, written, err)
		}
	}
}

func TestFinishedLevelOfFormats(t *testing.T) {
	for level, want := range map[Level][2]int64{0: {1, 1}, 3: {2, 1}, 5: {2, 2}} {
		if checkpoints, images := level.Formats(); [2]int64{checkpoints, images} != want || LegacyFinishedLevel(checkpoints, images) != level {
			t.Errorf("level %d has the formats %d and %d; want %v", level, checkpoints, images, want)
		}
	}
}
