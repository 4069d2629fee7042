package types

import "strings"

// Sandboxes have a Cause since 0.5. VMs have one since 0.6, and cordons an owner. This file derives them from the reasons in the
// stored records of earlier releases, and is the only code that interprets a reason.

// The reasons that stored records of those releases have in place of a cause.
const (
	// ReasonFrozen and ReasonLowMemory start the reason of a sandbox.
	ReasonFrozen    = "frozen: "
	ReasonLowMemory = "its node is low on memory"

	// ReasonVMFrozen is the whole reason of a VM. ReasonVMInterrupted starts one.
	ReasonVMFrozen      = "its node is low on disk space, and its disk was taking more; it resumes when the node has space"
	ReasonVMInterrupted = "its host is shutting down"

	// ReasonUpgradeCordon and ReasonKubernetesCordon are the whole reason of a cordon.
	ReasonUpgradeCordon    = "upgrade in progress"
	ReasonKubernetesCordon = "cordoned in Kubernetes"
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

// ConvertLegacy gives a status of an earlier release its Cause. It does not change any other status.
func (s *VMStatus) ConvertLegacy() {
	switch {
	case s.Cause != "":
	case s.State == VMPaused && s.Reason == ReasonVMFrozen:
		s.Cause = CauseLowDisk
	case s.State == VMStopped && strings.HasPrefix(s.Reason, ReasonVMInterrupted):
		s.Cause, s.Interrupted = CauseShutdown, true
	}
}

// OrLegacy returns o, or the owner of a cordon for which an earlier release has stored only the reason.
func (o CordonOwner) OrLegacy(reason string) CordonOwner {
	switch {
	case o != "":
	case reason == ReasonUpgradeCordon:
		return CordonUpgrade
	case reason == ReasonKubernetesCordon:
		return CordonKubernetes
	}
	return o
}
