package journal

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Enter sets the state, and clears the fields that it forbids.
func (r *Record) Enter(to types.SandboxState) {
	r.State = to
	switch to { //nolint:exhaustive // a transient state retains what its success or its failure needs
	case types.StateRunning:
		r.settle()
		r.dropPause()
		r.Cause, r.Reason, r.Interrupted = "", "", false
	case types.StatePaused:
		r.settle()
		r.Network, r.RecoveryPoint, r.NeedsPoint, r.PauseAgain = Network{}, types.RecoveryPoint{}, false, ""
		r.Ending, r.EndedAt = Ending{}, time.Time{}
	case types.StateStopping:
		r.Cause, r.Interrupted = r.Ending.Cause, false
	case types.StateDeleted:
		r.Cause, r.Interrupted, r.RecoveryPoint = "", false, types.RecoveryPoint{}
		fallthrough
	case types.StateLost, types.StateFailed:
		r.settle()
		r.dropPause()
		r.NeedsPoint, r.PauseAgain = false, ""
	}
}

// settle clears the fields of an operation in progress.
func (r *Record) settle() {
	r.Deadline, r.RollingBack, r.WasRunning, r.Received, r.GuestLost, r.Targets = time.Time{}, false, false, false, false, nil
}

// dropPause clears the fields of a pause.
func (r *Record) dropPause() {
	r.Checkpoint, r.PausedAt, r.PausedKind, r.PausedBytes = "", time.Time{}, "", 0
	r.Guarded, r.Damaged, r.PauseReason = false, false, ""
}

// CreditFreeze extends the timeout by the time that the sandbox has been frozen since the last call.
func (r *Record) CreditFreeze(at time.Time) {
	if !r.FrozenAt.IsZero() && !r.EndAt.IsZero() {
		r.EndAt = r.EndAt.Add(max(0, at.Sub(r.FrozenAt)))
	}
	if r.FrozenAt = (time.Time{}); r.Frozen() {
		r.FrozenAt = at
	}
}
