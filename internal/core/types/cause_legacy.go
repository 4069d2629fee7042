package types

import "strings"

// Releases up to 0.4 have no Cause. This file derives it from their reasons, and is the only code that interprets one.

// The starts of reasons that those releases interpret, so nodes must keep writing them.
const (
	ReasonFrozen    = "frozen: "
	ReasonLowMemory = "its node is low on memory"
)

// ConvertLegacy gives a record of an earlier release its Cause. It does not change any other record.
func (b *Sandbox) ConvertLegacy() {
	if b.Cause != "" {
		return
	}
	state := b.State
	if state == StateMigrating && b.Checkpoint != "" {
		state = StatePaused
	}
	switch b.Cause = LegacyCause(state, b.Reason); {
	case b.Cause == CauseLowMemory && state != StateRunning:
		b.Interrupted = true
	case b.Interrupted && b.Cause == CauseRequest: // a move has cleared the reason
		b.Cause = CauseEvacuation
	}
}

// LegacyCause returns the cause for a state and a reason of an earlier release.
func LegacyCause(state SandboxState, reason string) Cause {
	has := func(prefix string) bool { return strings.HasPrefix(reason, prefix) }
	switch {
	case state == StateRunning && has(ReasonFrozen+ReasonLowMemory):
		return CauseLowMemory
	case state == StateRunning && has(ReasonFrozen):
		return CauseLowDisk
	case state == StateMigrating:
		return CauseMove
	case state == StateFailed && has("out of memory"):
		return CauseOutOfMemory
	case state == StateFailed:
		return CauseCrash
	case state == StateLost && strings.Contains(reason, " has not responded since "):
		return CauseNodeDown
	case state == StateLost:
		return CauseHostFailure
	case state == StatePausing, state == StatePaused, state == StateResuming:
		return legacyPauseCause(reason)
	}
	return ""
}

func legacyPauseCause(reason string) Cause {
	for prefix, cause := range map[string]Cause{
		"timeout": CauseTimeout, "idle for ": CauseTimeout, ReasonLowMemory: CauseLowMemory, "out of memory": CauseOutOfMemory,
		"its host was shut down": CauseShutdown, "its node was evacuated": CauseEvacuation, "its node is being drained": CauseMove,
		"returned to its recovery point": CauseRecovery, "its project is over": CauseQuota, "its workshop": CauseWorkshop,
	} {
		if strings.HasPrefix(reason, prefix) {
			return cause
		}
	}
	return CauseRequest
}
