package journal

import (
	"net/netip"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxLines limits the log lines in a record.
const maxLines = 32

// Record is a node's stored state of one sandbox. The record owns its Checkpoint, which is also set while the sandbox is pausing or
// resuming.
type Record struct {
	types.Sandbox

	// Warm means that the sandbox was prestarted and is not claimed yet. Its state is creating until it is.
	Warm bool `json:"warm,omitempty"`
	// Ready means that the guest agent of a warm sandbox has responded. Releases before 0.4 use another key, so after a downgrade they
	// discard the sandbox. 0.2 would otherwise hand it out, and then fail to resume it with its older gVisor.
	Ready bool `json:"warm_ready,omitempty"`
	// Source is the checkpoint that the sandbox was started from. It is empty if the sandbox booted from its image.
	Source string `json:"source,omitempty"`
	// Ancestors are the checkpoints and sandboxes from which the sandbox has inherited files, nearest first.
	Ancestors []string `json:"ancestors,omitempty"`
	// RollingBack means that a resuming sandbox is being rolled back from the running state, so it must run again rather than stay paused.
	RollingBack bool `json:"rewinding,omitempty"`
	// WasRunning means that a migrating sandbox was running, and must run again when it arrives or returns.
	WasRunning bool `json:"runs,omitempty"`
	// Targets are the nodes that may fetch the guest of a migrating sandbox. If it is empty, any node may.
	Targets []types.NodeID `json:"heirs,omitempty"`
	// WasPaused means that a stopping sandbox was paused, and still has only a paused sandbox's resources allocated.
	WasPaused bool `json:"rests,omitempty"`
	// Guarded means that a paused sandbox can be recovered on another node, so resuming it here needs the server's permission.
	Guarded bool `json:"guarded,omitempty"`
	// NeedsPoint means that a live move has left the sandbox's recovery point behind, so the node saves another.
	NeedsPoint bool `json:"needs_point,omitempty"`
	// Expendable is a checkpoint from a shutdown that has replaced no recovery point. On a full disk, it does not become one.
	Expendable string `json:"expendable,omitempty"`
	// GuestLost means that a received sandbox comes from its recovery point, and gets its Ending once it arrives.
	GuestLost bool `json:"guest_lost,omitempty"`
	// PauseAgain is the kind of the pause to which a sandbox returns that runs only for its restart.
	PauseAgain types.CheckpointKind `json:"pause_again,omitempty"`
	// AcceptsDamage means that its user has resumed the sandbox on a damaged image.
	AcceptsDamage bool `json:"accepts_damage,omitempty"`
	// PauseReason is the reason of an interrupted sandbox without the error of its last resume.
	PauseReason string `json:"pause_reason,omitempty"`
	// FrozenAt is the time up to which EndAt includes the current freeze.
	FrozenAt time.Time `json:"frozen_at,omitzero"`
	// Deadline is when a pause or resume times out, or when the server is reminded of a migrating sandbox.
	Deadline time.Time `json:"deadline,omitzero"`
	// Clock is the clock that EndAt and Deadline refer to. It is zero if unknown.
	Clock Clock `json:"clock,omitzero"`
	// Guest holds the default settings of the sandbox's processes, for when it boots again.
	Guest types.GuestSettings `json:"guest,omitzero"`
	// TokenOf is the sandbox whose access token the guest agent requires until it receives its own. It may be empty.
	TokenOf types.SandboxID `json:"token_of,omitempty"`
	// KnownToken is that token, if it was generated rather than derived from the sandbox's ID.
	KnownToken string `json:"known_token,omitempty"`
	// BuildID is the build that the sandbox belongs to. Build sandboxes are never reported.
	BuildID string `json:"build_id,omitempty"`
	// IdempotencyKey is the key of the create request, if it had one.
	IdempotencyKey string `json:"idempotency_key,omitempty"`
	// GPUs has the PCI addresses of those that the sandbox has claimed. The journal sets it.
	GPUs []string `json:"gpu_addresses,omitempty"`
	// Network is how the host reaches the sandbox. It is zero until the sandbox has a network.
	Network Network `json:"network,omitzero"`
	// Resolvers are the DNS servers that the guest last received. It is empty if they are unknown.
	Resolvers []netip.Addr `json:"resolvers,omitempty"`
	// Ending is the sandbox's final state. It is set when the sandbox starts stopping.
	Ending Ending `json:"ending,omitzero"`
	// Lines are the latest lifecycle events, oldest first, at most 32.
	Lines []Line `json:"lines,omitempty"`
	// Measured is the activity that no change has yet.
	Measured Measured `json:"measured,omitzero"`
	// Last identifies the sandbox's latest change. The journal sets it.
	Last Mark `json:"last,omitzero"`
}

// Clock is a reading of the host's wall clock, from which a later reader can compute how far the clock was stepped.
type Clock struct {
	// Boot is the boot ID that the monotonic clock belongs to.
	Boot string `json:"boot,omitempty"`
	// Ahead is the Unix time minus the monotonic clock.
	Ahead time.Duration `json:"ahead,omitempty"`
}

// Network identifies a sandbox's network, for recovery.
type Network struct {
	NetNS     string     `json:"netns,omitempty"`
	Link      string     `json:"link,omitempty"`
	GuestAddr netip.Addr `json:"guest_addr,omitzero"`
	Gateway   netip.Addr `json:"gateway,omitzero"`
	// Aliased means that the guest has its overlay address on eth0, in place of GuestAddr.
	Aliased bool `json:"aliased,omitempty"`
}

// Ending is the final state that a stopping sandbox will get.
type Ending struct {
	State  types.SandboxState `json:"state,omitempty"`
	Cause  types.Cause        `json:"cause,omitempty"`
	Reason string             `json:"reason,omitempty"`
	// Type is the type of the change that reports it.
	Type string `json:"type,omitempty"`
	// Recover means that the sandbox returns to its recovery point instead, if it has one.
	Recover bool `json:"recover,omitempty"`
}

// Line is one lifecycle event in a sandbox's log.
type Line struct {
	Time    time.Time `json:"time"`
	Level   string    `json:"level"`
	Message string    `json:"message"`
}

// Mark identifies a change.
type Mark struct {
	Sequence int64     `json:"sequence,omitempty"`
	Type     string    `json:"type,omitempty"`
	Time     time.Time `json:"time,omitzero"`
}

// Append adds a line, and drops the oldest if there are too many. It never modifies the existing slice.
func (r *Record) Append(l Line) {
	from := max(0, len(r.Lines)+1-maxLines)
	r.Lines = append(append(make([]Line, 0, len(r.Lines)+1-from), r.Lines[from:]...), l)
}

// Owns reports whether a checkpoint is the sandbox's pause checkpoint or its recovery point.
func (r *Record) Owns(checkpoint string) bool {
	return r.Checkpoint == checkpoint || r.RecoveryPoint.Checkpoint == checkpoint
}

// Inactive reports whether a sandbox needs neither CPU nor memory: it is paused, or is migrating or stopping from the paused state.
func (r *Record) Inactive() bool {
	switch r.State { //nolint:exhaustive // all other states are running or stopped
	case types.StatePaused:
		return true
	case types.StateMigrating:
		return !r.WasRunning
	case types.StateStopping:
		return r.WasPaused
	default:
		return false
	}
}

// Held returns the resources allocated to a sandbox. A paused one has only the disk space of its checkpoint. A migrating one has its
// resources allocated on both nodes, so that it can continue on either.
func (r *Record) Held() types.Resources {
	kept := types.Resources{DiskBytes: r.PausedBytes}
	switch {
	case r.State.Ended():
		return types.Resources{}
	case r.Inactive():
		return kept
	}
	return r.Resources.Add(kept)
}

// Change is one numbered event for the server.
type Change struct {
	// Sequence is set by the journal: 1, 2, 3 and so on.
	Sequence int64     `json:"-"`
	Type     string    `json:"type"`
	Time     time.Time `json:"time"`
	// Message has details for users beyond the sandbox's state and reason. It is usually empty.
	Message string `json:"message,omitempty"`
	// Sandbox is the sandbox as it was after the change.
	Sandbox types.Sandbox `json:"sandbox"`
	// Activity covers the time since the sandbox's previous change. The journal sets its Previous.
	Activity *activity.Activity `json:"activity,omitempty"`
}

// Image is a root file system that the node has.
type Image struct {
	Digest     string           `json:"digest"`
	TemplateID types.TemplateID `json:"template_id"`
	Bytes      int64            `json:"bytes"`
	Source     string           `json:"source,omitempty"`
	BuiltAt    time.Time        `json:"built_at"`
	// Templates are the templates that need the image. PutImage adds TemplateID, and ReleaseImage removes a template.
	Templates []types.TemplateID `json:"templates,omitempty"`
	// Removed means that no template needs the image. It is deleted once nothing else does.
	Removed bool `json:"removed,omitempty"`
}

// Amount is a quantity of resources and the number of sandboxes that they are allocated to.
type Amount struct {
	Resources types.Resources
	Sandboxes int
}

func (a Amount) add(r types.Resources) Amount {
	return Amount{Resources: a.Resources.Add(r), Sandboxes: a.Sandboxes + 1}
}

func (a Amount) sub(r types.Resources) Amount {
	return Amount{Resources: a.Resources.Sub(r), Sandboxes: a.Sandboxes - 1}
}

// Totals holds the journal's totals at one moment.
type Totals struct {
	Capacity types.Resources
	// Allocated covers all sandboxes, including warm ones. Paused ones are included in its resources but not in its count.
	Allocated Amount
	// Paused is the number of sandboxes that are paused, or migrating while paused.
	Paused int
	// Kept is what the interrupted sandboxes need to run again. Only they may allocate it. With Allocated, it can exceed the capacity.
	Kept Amount
	// Restarting is the part of Kept for sandboxes that are in the middle of a restart. Other interrupted sandboxes may not allocate it.
	Restarting Amount
	// MaxKept is the capacity when the journal was opened. A larger sandbox would only block the node, so it keeps nothing.
	MaxKept types.Resources
	// Warm covers the unclaimed warm sandboxes.
	Warm Amount
	// Creating is the number of sandboxes that are being created for requests.
	Creating int
	// ActiveDisk is the sum of the disk sizes of the sandboxes that are neither warm nor paused, in bytes.
	ActiveDisk int64
	// Sequence is the number of the last change. Acknowledged is the last one that the server has acknowledged.
	Sequence, Acknowledged int64
	// Oldest is the number of the oldest retained change, or Sequence+1 if there is none.
	Oldest int64
	// Version increases with each transaction.
	Version int64
	// Admissions counts the allocations for reservations, and Reservations has the IDs of the latest.
	Admissions   int64
	Reservations []uint64
	// GPUs is that of the Options, and ClaimedGPUs has a bit for each.
	GPUs        []string
	ClaimedGPUs uint64
}
