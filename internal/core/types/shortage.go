package types

import "strings"

// The starts of a Sandbox.Reason for which its node has stopped it.
const (
	// ReasonFrozen marks a running sandbox that does not execute until its node has enough disk space or memory.
	ReasonFrozen = "frozen: "
	// ReasonLowMemory marks a paused sandbox that resumes when its node has enough memory.
	ReasonLowMemory = "its node is low on memory"
)

// IsFrozen reports whether a state and its reason are those of a frozen sandbox.
func IsFrozen(state SandboxState, reason string) bool {
	return state == StateRunning && strings.HasPrefix(reason, ReasonFrozen)
}

// AwaitsMemory reports whether the sandbox's node has paused it to free memory.
func (b *Sandbox) AwaitsMemory() bool {
	return b.State == StatePaused && strings.HasPrefix(b.Reason, ReasonLowMemory)
}
