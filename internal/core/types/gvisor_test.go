package types

import "testing"

const secondGVisor = "v0.0.0-20260915211658-a6f909f08a72"

func TestNodeRestoresOlderGVisorCheckpoint(t *testing.T) {
	first, second := &Compatibility{EngineVersion: FirstGVisor}, &Compatibility{EngineVersion: secondGVisor}
	if !second.CanRestore(first) || second.Mismatch(first) != "" {
		t.Errorf("an updated node rejects an older checkpoint: %s", second.Mismatch(first))
	}
	if first.CanRestore(second) {
		t.Error("a node accepts a checkpoint of a newer version")
	}
	if !first.CanRestore(second.For(&Sandbox{EngineVersion: FirstGVisor})) || second.EngineVersion != secondGVisor {
		t.Error("a sandbox on the older version cannot move from an updated node to an older one")
	}
	if got := second.For(&Sandbox{State: StateRunning}).EngineVersion; got != FirstGVisor {
		t.Errorf("a sandbox that 0.2 has started depends on gVisor %s after its node was updated", got)
	}
}

func TestGVisorOfSandboxes(t *testing.T) {
	for name, tt := range map[string]struct {
		box  Sandbox
		want string
	}{
		"running":           {Sandbox{State: StateRunning, EngineVersion: secondGVisor}, secondGVisor},
		"paused by 0.2":     {Sandbox{State: StatePaused, PausedKind: CheckpointMemory}, FirstGVisor},
		"paused with files": {Sandbox{State: StatePaused, PausedKind: CheckpointFiles, EngineVersion: secondGVisor}, ""},
		"in a VM":           {Sandbox{State: StateRunning, Engine: EngineQEMU}, ""},
		"ended":             {Sandbox{State: StateDeleted, EngineVersion: secondGVisor}, ""},
	} {
		if got := tt.box.GVisor(); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
