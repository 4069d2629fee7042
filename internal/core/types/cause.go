package types

import "time"

// Cause is why a sandbox does not execute. It is empty while the sandbox does.
type Cause string

// The causes. docs/reference/lifecycle.md describes each.
const (
	CauseRequest     Cause = "request"
	CauseTimeout     Cause = "timeout"
	CauseQuota       Cause = "quota"
	CauseWorkshop    Cause = "workshop"
	CauseOutOfMemory Cause = "out_of_memory"
	CauseShutdown    Cause = "shutdown"
	CauseEvacuation  Cause = "evacuation"
	CauseMove        Cause = "move"
	CauseRestart     Cause = "restart"
	CauseRecovery    Cause = "recovery"
	CauseLowMemory   Cause = "low_memory"
	CauseLowDisk     Cause = "low_disk"
	CauseCrash       Cause = "crash"
	CauseHostFailure Cause = "host_failure"
	// CauseDamaged means that its image has failed a verification.
	CauseDamaged Cause = "damaged"
	// CauseNodeDown is the server's inference. The guest may still run.
	CauseNodeDown Cause = "node_down"
	// CauseNodeRemoved means that its node was removed without proof that the host is off. The guest may still run.
	CauseNodeRemoved Cause = "node_removed"
)

// Temporary reports whether a sandbox that is paused for this cause is meant to run again without a request.
func (c Cause) Temporary() bool {
	return c == CauseShutdown || c == CauseEvacuation || c == CauseMove || c == CauseRestart || c == CauseRecovery || c == CauseLowMemory
}

// KeepsStreams reports whether the streams of commands continue after a pause for this cause.
func (c Cause) KeepsStreams() bool { return c.Temporary() && c != CauseRestart && c != CauseRecovery }

// KeepsStreams reports whether the sandbox runs, or is only interrupted by maintenance.
func (r *Route) KeepsStreams() bool {
	return r.State == StateRunning || r.State == StateMigrating && r.Cause == "" || !r.State.Ended() && r.Cause.KeepsStreams()
}

// Deliberate reports whether a user or a policy wants the sandbox paused, however busy it is.
func (c Cause) Deliberate() bool { return c == CauseRequest || c == CauseQuota || c == CauseWorkshop }

// Loss records that a sandbox has lost its processes without a request, because only its files could be saved. The zero value means none.
type Loss struct {
	At time.Time `json:"at"`
	// Cause is that of the pause, and Message explains it to users.
	Cause   Cause  `json:"cause"`
	Message string `json:"message"`
}

// Frozen reports whether a running sandbox does not execute until its node has enough disk space or memory.
func (b *Sandbox) Frozen() bool { return b.State == StateRunning && b.Cause != "" }

// Frozen is Sandbox.Frozen.
func (r *Route) Frozen() bool { return r.State == StateRunning && r.Cause != "" }

// AwaitsMemory reports whether the sandbox's node has paused it to free memory.
func (b *Sandbox) AwaitsMemory() bool { return b.State == StatePaused && b.Cause == CauseLowMemory }
