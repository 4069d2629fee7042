package types

import (
	"encoding/json"
	"testing"
)

func TestEveryFeatureHasALevel(t *testing.T) {
	for f := FeatureDockerService; int(f) < len(features); f++ {
		if row := features[f]; row.level <= OldestLevel || row.level > CurrentLevel || row.without == "" {
			t.Errorf("feature %d: %+v", f, row)
		}
	}
}

func TestNeedsOfEarlierReleasesAreMet(t *testing.T) {
	host := (&Node{Level: OldestLevel}).Compatibility()
	for text, want := range map[string]bool{
		`{"rights":2,"needs_filter":true,"needs_recovery":true,"needs_sub_paths":true}`: true,
		`{"needs":8388607}`: true, // all features of 0.6
		`{"needs":8388608}`: false,
	} {
		var stored *Compatibility
		if err := json.Unmarshal([]byte(text), &stored); err != nil || host.CanRestore(stored) != want {
			t.Errorf("%s: %q, %v", text, host.Mismatch(stored), err)
		}
	}
}
