package types

import "slices"

// SandboxState is a sandbox's lifecycle state.
type SandboxState string

// The states of a sandbox. The "-ing" states other than running are transient and have a deadline.
const (
	StateCreating  SandboxState = "creating"
	StateRunning   SandboxState = "running"
	StatePausing   SandboxState = "pausing"
	StatePaused    SandboxState = "paused"
	StateResuming  SandboxState = "resuming"
	StateStopping  SandboxState = "stopping"
	StateStopped   SandboxState = "stopped"
	StateMigrating SandboxState = "migrating"
	// StateLost means that the node or the sandbox's process disappeared, and the exit was not observed.
	StateLost SandboxState = "lost"
	// StateFailed means that the sandbox ran out of memory, crashed or did not start.
	StateFailed SandboxState = "failed"
	// StateDeleted means that a caller or the timeout killed the sandbox, and its resources are freed.
	StateDeleted SandboxState = "deleted"
)

// States returns all sandbox states.
func States() []SandboxState {
	return []SandboxState{
		StateCreating, StateRunning, StatePausing, StatePaused, StateResuming, StateStopping, StateStopped, StateMigrating, StateLost, StateFailed,
		StateDeleted,
	}
}

// transitions lists every allowed change of state. A state without an entry is final.
//
//nolint:gochecknoglobals // the one table of the state machine, never written
var transitions = map[SandboxState][]SandboxState{
	StateCreating:  {StateRunning, StateFailed, StateLost, StateStopping, StateDeleted},
	StateRunning:   {StatePausing, StateStopping, StateMigrating, StateFailed, StateLost, StateDeleted},
	StatePausing:   {StatePaused, StateRunning, StateMigrating, StateFailed, StateLost, StateStopping, StateDeleted},
	StatePaused:    {StateResuming, StateMigrating, StateStopping, StateLost, StateFailed, StateDeleted},
	StateResuming:  {StateRunning, StatePaused, StateFailed, StateLost, StateStopping, StateDeleted},
	StateMigrating: {StateRunning, StatePaused, StateStopping, StateFailed, StateLost, StateDeleted},
	StateStopping:  {StateStopped, StatePaused, StateFailed, StateLost, StateDeleted},
	StateStopped:   {StateResuming, StateDeleted},
	StateLost:      {StateRunning, StatePaused, StateDeleted},
	StateFailed:    {StatePaused, StateDeleted},
}

// CanBecome reports whether a sandbox in state s may change to state next.
func (s SandboxState) CanBecome(next SandboxState) bool { return slices.Contains(transitions[s], next) }

// Ended reports whether a sandbox in state s has no processes and will not get any without intervention.
func (s SandboxState) Ended() bool {
	return s == StateFailed || s == StateLost || s == StateDeleted
}

// Valid reports whether s is one of the states above.
func (s SandboxState) Valid() bool {
	_, ok := transitions[s]
	return ok || s == StateDeleted
}
