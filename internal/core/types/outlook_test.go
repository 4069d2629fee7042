package types

import "testing"

func TestOutlookOfEveryCause(t *testing.T) {
	point := RecoveryPoint{Checkpoint: "point"}
	tests := []struct {
		box  Sandbox
		want Outlook
	}{
		{Sandbox{State: StateRunning}, OutlookRunning},
		{Sandbox{State: StateRunning, Cause: CauseLowDisk}, OutlookRunning},
		{Sandbox{State: StateCreating}, OutlookChanging},
		{Sandbox{State: StatePausing, Cause: CauseRequest}, OutlookChanging},
		{Sandbox{State: StatePausing, Cause: CauseShutdown}, OutlookInterrupted},
		{Sandbox{State: StateMigrating, Cause: CauseMove}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseRequest}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseTimeout}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseQuota}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseWorkshop}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseOutOfMemory}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseShutdown, Interrupted: true}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseShutdown, Interrupted: true, Damaged: true}, OutlookPaused},
		{Sandbox{State: StatePaused, Cause: CauseEvacuation, Interrupted: true}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseLowMemory, Interrupted: true}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseMove}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseRestart}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseRecovery, Interrupted: true}, OutlookInterrupted},
		{Sandbox{State: StatePaused, Cause: CauseRecovery}, OutlookPaused},
		{Sandbox{State: StateLost, Cause: CauseNodeDown}, OutlookUnreachable},
		{Sandbox{State: StateLost, Cause: CauseHostFailure, Interrupted: true, RecoveryPoint: point}, OutlookUnreachable},
		{Sandbox{State: StateLost, Cause: CauseHostFailure, Interrupted: true}, OutlookEnded},
		{Sandbox{State: StateLost, Cause: CauseHostFailure, RecoveryPoint: point}, OutlookEnded},
		{Sandbox{State: StateLost, Cause: CauseNodeRemoved, RecoveryPoint: point}, OutlookEnded},
		{Sandbox{State: StateFailed, Cause: CauseCrash, Interrupted: true, RecoveryPoint: point}, OutlookUnreachable},
		{Sandbox{State: StateFailed, Cause: CauseOutOfMemory}, OutlookEnded},
		{Sandbox{State: StateDeleted}, OutlookEnded},
		{Sandbox{State: "of a later release"}, OutlookUnreachable},
	}
	for _, tt := range tests {
		if got := tt.box.Outlook(); got != tt.want {
			t.Errorf("%s, cause %q, interrupted %t, damaged %t: outlook %d, want %d", tt.box.State, tt.box.Cause, tt.box.Interrupted, tt.box.Damaged, got, tt.want)
		}
	}
}
