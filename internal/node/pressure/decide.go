package pressure

import "github.com/cloister-dev/cloister/internal/core/types"

// A project may use the reserve while projectShare times its balance stays free.
const projectShare = 2

// Operation is a kind of work that takes disk space or memory.
type Operation int

// The operations. Each but Write has exemptions, which TestDecide lists.
const (
	// Write is an upload, a download, a build, a snapshot or a recovery point.
	Write Operation = iota
	// Pause saves a sandbox and stops its guest.
	Pause
	// Restore starts a guest from a checkpoint. Its size is an upper limit.
	Restore
	// Rollback replaces a running guest with one from a checkpoint. Its size is the difference between them.
	Rollback
	// start is work of unknown size, such as a new sandbox. It reserves nothing.
	start
)

// Request describes the operation that a claim belongs to.
type Request struct {
	Operation Operation
	Project   types.Project
	// Cause is why the sandbox is being paused, or why it was paused.
	Cause types.Cause
	// Interrupted means that the sandbox was paused without a request, and is now resuming.
	Interrupted bool
}

// projectState is what a ledger knows about the project of a request.
type projectState struct {
	// sharedNode means that the node has served several projects. hasNeighbors means that another project has used this resource.
	sharedNode, hasNeighbors bool
	// balance is the project's charge plus its recent claims, in bytes.
	balance int64
}

type verdict int

const (
	rejected    verdict = iota
	aboveFloor          // admitted, with a reservation above the floor
	fromReserve         // admitted, with a reservation below the floor
	exempt              // admitted without a reservation
)

// decide is the node's admission policy for disk space and memory. l.Free excludes the reservations of other claims.
func decide(r Request, bytes int64, l Level, p projectState) verdict {
	if isExempt(r, bytes, l, p) {
		return exempt
	}
	bytes = max(0, bytes)
	left := max(0, l.Free) - bytes // cannot overflow
	switch {
	case r.Operation != start && (l.Floor == 0 || left >= l.Floor):
		return aboveFloor
	case r.Project != UnknownProject && p.hasNeighbors && left >= l.Floor/criticalShare && p.balance+bytes <= left/projectShare:
		return fromReserve
	case r.Operation == Pause && (!p.hasNeighbors || isUrgent(r.Cause)): // it hurts no other project, or it must not fail
		return exempt
	}
	return rejected
}

// isExempt reports whether an operation is admitted even though it may not fit.
func isExempt(r Request, bytes int64, l Level, p projectState) bool {
	if r.Interrupted && r.Cause != types.CauseLowMemory { // maintenance has paused it
		return true
	}
	switch r.Operation {
	case Restore:
		return !p.sharedNode // the estimate would reject restores that fit
	case Rollback:
		return !p.sharedNode || bytes <= 0 // it may end the shortage
	case start:
		return l.Recovered()
	case Write, Pause:
	}
	return false
}

// isUrgent reports whether the node or its operator depends on a pause with this cause.
func isUrgent(c types.Cause) bool {
	return c == types.CauseOutOfMemory || c.Temporary() && c != types.CauseRestart
}
