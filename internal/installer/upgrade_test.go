package installer

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestUpgradesOf checks that only running hosts with another build restart one at a time.
func TestUpgradesOf(t *testing.T) {
	old := &Facts{Outdated: true, Version: "1", NewVersion: "2"}
	replace := []string{StepProgram, StepRestart}
	got := upgradesOf([]HostPlan{
		{Host: "node", Role: RoleNode, Steps: replace},
		{Host: "new", Role: RoleNode, Steps: []string{StepProgram, StepJoin, StepStart}},
		{Host: "rejoins", Role: RoleNode, Steps: []string{StepProgram, StepJoin, StepRestart}},
		{Host: "settings", Role: RoleNode, Steps: []string{StepSettings, StepRestart}},
		{Host: "refused", Role: RoleNode, Refused: "disk full"},
		{Host: "unreachable", Role: RoleNode, Refused: "timeout"},
		{Host: "proxy", Role: RoleProxy, Steps: []string{StepRestart}},
		{Host: "promoted", Role: RoleServer, Steps: []string{StepProgram, StepJoin, StepRestart}},
		{Host: "server", Role: RoleServer, Steps: replace},
	}, map[string]*Facts{
		"node": old, "new": {}, "rejoins": old, "settings": {}, "refused": old, "proxy": old, "server": old,
		"promoted": {Role: RoleNode, Outdated: true, Version: "1", NewVersion: "2"},
	})
	want := []Upgrade{{"server", RoleServer, "1", "2"}, {"promoted", RoleNode, "1", "2"}, {"proxy", RoleProxy, "1", "2"}, {"node", RoleNode, "1", "2"}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
