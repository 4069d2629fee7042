// Package sandboxrecord defines the record that a sandbox leaves, and the rules that mark it as disturbed.
//
// A record is the sum of a sandbox's events. The history applies each event once, in the transaction that stores it. The package does no I/O.
package sandboxrecord

import (
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Subject has the fields of a types.Sandbox that a record retains.
type Subject struct {
	NodeID       types.NodeID       `json:"node,omitempty"`
	TemplateID   types.TemplateID   `json:"template_id,omitempty"`
	TemplateName string             `json:"template,omitempty"`
	Engine       types.Engine       `json:"engine,omitempty"`
	Resources    types.Resources    `json:"size"`
	Generation   int64              `json:"generation,omitempty"`
	StartedAt    time.Time          `json:"started_at"`
	State        types.SandboxState `json:"state"`
	Cause        types.Cause        `json:"cause,omitempty"`
	Reason       string             `json:"reason,omitempty"`
	// Loss is the cause of the latest pause that has lost the sandbox's processes.
	Loss types.Cause `json:"loss,omitempty"`
}

// Update is the part of an event that changes a record.
type Update struct {
	Subject

	// Activity is nil if the server has created the event, or if the node sent none.
	Activity *activity.Activity `json:"activity,omitempty"`
}

// NewUpdate returns the update for an event that leaves a sandbox as b.
func NewUpdate(b *types.Sandbox, a *activity.Activity) *Update {
	const maxReason = 1 << 10
	return &Update{Subject{
		NodeID: b.NodeID, TemplateID: b.TemplateID, TemplateName: b.TemplateName, Engine: b.Engine, Resources: b.Resources, Generation: b.Generation,
		StartedAt: b.StartedAt, State: b.State, Cause: b.Cause, Reason: activity.Clip(b.Reason, maxReason), Loss: b.Loss.Cause,
	}, a}
}

// Event is an event with an Update. Sequence is 0 unless a node has reported it.
type Event struct {
	*Update

	Type     string
	Time     time.Time
	Sequence int64
}

// Record describes a sandbox's whole life. Its JSON encoding is stored.
type Record struct {
	Subject
	activity.Usage

	ID       types.SandboxID   `json:"-"`
	Project  types.Project     `json:"-"`
	Metadata map[string]string `json:"-"`
	// Latest has the last commands. Only a query for one record sets it.
	Latest []activity.Command `json:"-"`

	// End is the type of the event that has ended it, at EndedAt. Deleted means that it cannot return.
	End     string    `json:"end,omitempty"`
	EndedAt time.Time `json:"ended_at,omitzero"`
	Deleted bool      `json:"deleted,omitempty"`

	// Freezes counts how often the cluster has stopped it for a while, and Frozen is the sum of those times. FrozenAt is the start of the current one.
	Freezes    int64         `json:"freezes,omitempty"`
	Frozen     time.Duration `json:"frozen,omitempty"`
	FrozenAt   time.Time     `json:"frozen_at,omitzero"`
	Moves      int64         `json:"moves,omitempty"`
	Recoveries int64         `json:"recoveries,omitempty"`
	Losses     int64         `json:"losses,omitempty"`

	// OOMLimit and FullDisk are the last sizes, in bytes, that it has exhausted. Expired means that its timeout has interrupted a command.
	OOMLimit int64 `json:"oom_limit,omitempty"`
	FullDisk int64 `json:"full_disk,omitempty"`
	Expired  bool  `json:"expired,omitempty"`

	Commands Commands `json:"commands,omitzero"`
	Coverage Coverage `json:"coverage"`
}

// Commands is the sum of the guests' command logs.
type Commands struct {
	// Earlier counts the commands of the boots before Boot, and Current those of Boot. The last Listed of Record.Latest belong to Boot.
	Earlier activity.CommandCounts `json:"earlier,omitzero"`
	Current activity.CommandCounts `json:"current,omitzero"`
	Boot    string                 `json:"boot,omitempty"`
	Listed  int                    `json:"listed,omitempty"`
	// Stale means that the sandbox has run since its guest last reported them.
	Stale bool `json:"stale,omitempty"`
}

// Counts returns the counts of all boots.
func (c *Commands) Counts() activity.CommandCounts { return c.Earlier.Plus(c.Current) }

// Coverage tells whether a record has all of its sandbox's activity.
type Coverage struct {
	Created bool `json:"created,omitempty"`
	// Gap means that an event or its activity is missing, and Lost that a node could not report to the end.
	Gap  bool `json:"gap,omitempty"`
	Lost bool `json:"lost,omitempty"`
	// Silent is the node that did not respond when the sandbox ended, until it reports the sandbox again.
	Silent types.NodeID `json:"silent,omitempty"`
	// Sequences has the number of each node's latest event.
	Sequences map[types.NodeID]int64 `json:"sequences,omitempty"`
}

// Apply adds an event. It needs r.Latest only if the event has commands.
func (r *Record) Apply(e *Event) {
	r.cover(e)
	switch e.Type {
	case "arrived":
		r.Moves++
	case "recovered":
		r.Recoveries++
	case "lost":
		r.Losses++
	}
	// A copy that a move or a recovery has left behind does not describe the sandbox.
	if copied := e.Type == "forgotten" || e.Type == "received"; r.State == "" || !copied && !r.Deleted && e.Generation >= r.Generation {
		r.advance(e)
	}
	if e.Activity == nil {
		return
	}
	if r.Add(&e.Activity.Usage); e.Activity.Commands != nil {
		r.addCommands(e.Activity.Commands)
	}
	r.noteLimits(e)
}

func (r *Record) cover(e *Event) {
	c := &r.Coverage
	if e.Sequence == 0 {
		switch e.Type {
		case "lost", "kill_wanted":
			c.Silent = e.NodeID
		case "found":
			c.Silent = ""
		}
		return
	}
	c.Created = c.Created || e.Type == "created"
	c.Gap = c.Gap || e.Activity == nil || e.Activity.Previous != 0 && e.Activity.Previous != c.Sequences[e.NodeID]
	c.Lost = c.Lost || e.Type == "lost" || e.Type == "recovered"
	if c.Silent == e.NodeID {
		c.Silent = ""
	}
	if c.Sequences == nil {
		c.Sequences = map[types.NodeID]int64{}
	}
	if c.Sequences[e.NodeID] = e.Sequence; e.Type == "forgotten" {
		delete(c.Sequences, e.NodeID)
	}
}

// advance takes the sandbox's state from an event.
func (r *Record) advance(e *Event) {
	r.Deleted = e.State == types.StateDeleted
	if r.Deleted && r.End != "" { // the failure is why it ended
		return
	}
	r.Subject = e.Subject
	switch {
	case !e.State.Ended():
		r.End, r.EndedAt = "", time.Time{}
	case e.Type == "kill_wanted":
		r.End, r.EndedAt = "killed", e.Time
	case r.End == "":
		r.End, r.EndedAt = e.Type, e.Time
	}
	r.Commands.Stale = r.Commands.Stale || e.State == types.StateRunning
	stopped := !e.State.Ended() && slices.Contains([]types.Cause{types.CauseLowMemory, types.CauseLowDisk, types.CauseShutdown, types.CauseEvacuation, types.CauseQuota}, e.Cause)
	switch {
	case stopped && r.FrozenAt.IsZero():
		r.Freezes, r.FrozenAt = r.Freezes+1, e.Time
	case !stopped && !r.FrozenAt.IsZero():
		r.Frozen, r.FrozenAt = r.Frozen+max(0, e.Time.Sub(r.FrozenAt)), time.Time{}
	}
}

func (r *Record) addCommands(log *activity.CommandLog) {
	c, earlier := &r.Commands, r.Latest
	if log.Boot == c.Boot {
		earlier = earlier[:max(0, len(earlier)-c.Listed)]
	} else {
		c.Earlier = c.Counts()
		c.Earlier.Running = 0
	}
	c.Boot, c.Current, c.Listed, c.Stale = log.Boot, log.CommandCounts, len(log.Latest), false
	all := slices.Concat(earlier, log.Latest)
	r.Latest = all[max(0, len(all)-activity.MaxCommands):]
}

// Incomplete returns why the record lacks some of the sandbox's activity, or "" if it has all up to its last event.
func (r *Record) Incomplete() string {
	switch c := &r.Coverage; {
	case c.Silent != "":
		return "its node stopped responding before it reported the last measurements"
	case c.Lost:
		return "its guest was lost before its node could take the last measurements"
	case c.Gap || !c.Created:
		return "some of its events are missing, as after a restore from a backup or with a host before 0.6"
	}
	return ""
}

// Duration returns the time from the start to the end, or to now.
func (r *Record) Duration(now time.Time) time.Duration {
	if r.End != "" {
		now = r.EndedAt
	}
	return max(0, now.Sub(r.StartedAt))
}

// Query selects records, newest first.
type Query struct {
	Scope types.Scope
	// Since and Until limit the start time, unless they are zero. Until is excluded.
	Since, Until time.Time
	// Metadata lets the history skip records. The caller must still compare it.
	Metadata map[string]string
	// After, if set, is the ID of the last record that the caller has seen, and Until is then its start time.
	After types.SandboxID
	Limit int
}
