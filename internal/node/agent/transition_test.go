package agent

import (
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// checkRecord checks the combination of a record's fields. Every test of this package applies it to every write.
func checkRecord(tb testing.TB, r *journal.Record) {
	tb.Helper()
	in := func(states ...types.SandboxState) bool { return slices.Contains(states, r.State) }
	running, paused, ended := in(types.StateRunning), in(types.StatePaused), r.State.Ended()
	settled := running || paused || ended
	for rule, broken := range map[string]bool{
		"only a transient state has a deadline":       settled && !r.Deadline.IsZero(),
		"only a transient state has an operation":     settled && (r.RollingBack || r.WasRunning || r.Received || r.GuestLost || len(r.Targets) > 0),
		"a pause has a checkpoint, and nothing else":  paused && (r.Checkpoint == "" || r.RecoveryPoint.Exists() || !r.EndedAt.IsZero() || r.PauseAgain != ""),
		"only a pause has a checkpoint":               (running || ended) && (r.Checkpoint != "" || r.PausedBytes != 0 || r.Guarded || r.Damaged),
		"what does not run has a cause":               in(types.StatePaused, types.StateLost, types.StateFailed) && r.Cause == "",
		"only a shortage stops a running sandbox":     r.Frozen() && r.Cause != types.CauseLowDisk && r.Cause != types.CauseLowMemory,
		"only what can run again is interrupted":      r.Interrupted && (running || r.Gone() || paused && !r.Cause.Temporary()),
		"only a frozen sandbox suspends its timeout":  !r.FrozenAt.IsZero() && !r.Frozen(),
		"a deleted sandbox retains no recovery point": in(types.StateDeleted) && r.RecoveryPoint.Exists(),
	} {
		if broken {
			tb.Errorf("a record breaks the rule %q: %+v", rule, *r)
		}
	}
}
