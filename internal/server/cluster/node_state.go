package cluster

import (
	"fmt"
	"maps"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// reconnectTimeout is how long a node may take to reconnect to a restarted server: its longest retry delay plus the time to register.
const reconnectTimeout = 8 * time.Second

// maxTransitions limits the queue of state changes. The oldest are dropped.
const maxTransitions = 1024

// Transition is a change of a node's state.
type Transition struct {
	Node types.NodeID
	Name string
	From types.NodeState
	To   types.NodeState
	At   time.Time
	// Silent is the time since the node's last heartbeat.
	Silent time.Duration
	// disconnected means that the node's link closed, as it does when the node stops.
	disconnected bool
	// Stopped means that the node had announced its shutdown.
	Stopped bool
	// Quiet means that the change should not produce an event.
	Quiet bool
}

// setState changes a node's state and queues the transition. It requires mu.
func (f *NodeTable) setState(m *nodeEntry, to types.NodeState, now time.Time) {
	if m.state == to {
		return
	}
	f.queueTransition(m, to, now)
	m.state, m.stateAt = to, now
}

// queueTransition queues a transition. A node that turns suspect before its heartbeat timeout, as during a restart, gets a quiet one. Sweep announces
// that state if it persists. It requires mu.
func (f *NodeTable) queueTransition(m *nodeEntry, to types.NodeState, now time.Time) {
	if len(f.transitions) == maxTransitions {
		f.transitions = f.transitions[1:]
	}
	since := m.lastSeen
	if since.IsZero() {
		since = m.restoredAt
	}
	t := Transition{Node: m.record.ID, Name: m.record.Name, From: m.state, To: to, At: now, Silent: now.Sub(since), disconnected: m.disconnected, Stopped: m.stopped}
	if t.From == to {
		t.From = m.announced
	}
	early := to == types.NodeSuspect && (m.epoch == 0 || t.Silent < f.limits.SuspectAfter)
	if t.Quiet = early || to == m.announced; !t.Quiet {
		m.announced = to
	}
	f.transitions = append(f.transitions, t)
}

// Sweep updates the state of nodes that missed their heartbeats, and returns all transitions since the last call. stalled is how long this
// process was frozen, which does not count against the nodes.
func (f *NodeTable) Sweep(now time.Time, stalled time.Duration) []Transition {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, m := range f.members {
		if m.epoch == 0 { // restored and not registered yet: down, but still routable for a while
			if !m.overdue && !m.hasLease && now.Sub(m.restoredAt) >= max(f.limits.DownAfter, reconnectTimeout) {
				m.overdue = true
				f.setState(m, types.NodeDown, now)
				f.refresh(id, nil)
			}
			continue
		}
		m.lastSeen = m.lastSeen.Add(min(stalled, max(0, now.Sub(m.lastSeen))))
		state := f.limits.stateAfter(now.Sub(m.lastSeen))
		if state == types.NodeDown && f.mayStillRestart(m, now.Sub(m.lastSeen)) {
			state = types.NodeSuspect
		}
		switch {
		case state == types.NodeReady:
		case state != m.state:
			f.setState(m, state, now)
			f.refresh(id, nil)
		case state != m.announced:
			f.queueTransition(m, state, now)
		}
	}
	out := f.transitions
	f.transitions = nil
	return out
}

// SetLeased records whether a node has a presence lease. That matters only until the node registers with this server. After that, its reports
// determine its state.
func (f *NodeTable) SetLeased(id types.NodeID, there bool, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil {
		return
	}
	m.hasLease = there
	if there && m.epoch == 0 {
		m.announced = types.NodeReady // it was healthy until this server started
	}
	if there && m.epoch == 0 && !m.overdue {
		f.setState(m, types.NodeSuspect, now)
		f.refresh(id, nil)
	}
}

// String describes the transition for users.
func (t Transition) String() string {
	silent := t.Silent.Round(time.Second)
	switch {
	case t.To == types.NodeReady:
		return fmt.Sprintf("node %s is ready", t.Name)
	case t.Stopped && t.To == types.NodeSuspect:
		return fmt.Sprintf("node %s stopped", t.Name)
	case t.Stopped:
		return fmt.Sprintf("node %s is %s: it stopped %s ago", t.Name, t.To, silent)
	case t.disconnected:
		return fmt.Sprintf("node %s is %s: it stopped or lost its connection, no heartbeat for %s", t.Name, t.To, silent)
	}
	return fmt.Sprintf("node %s is %s: no heartbeat for %s", t.Name, t.To, silent)
}

// Built-in labels of every node.
const (
	labelNode = types.LabelPrefix + "node"
	labelName = types.LabelPrefix + "hostname"
	labelArch = types.LabelPrefix + "arch"
)

// mergeLabels merges a node's labels. The administrator's override the node's own, and the built-in ones override both.
func (m *nodeEntry) mergeLabels() {
	all := make(map[string]string, len(m.record.Labels)+len(m.settings.Labels)+3)
	maps.Copy(all, m.record.Labels)
	maps.Copy(all, m.settings.Labels)
	all[labelNode], all[labelName], all[labelArch] = string(m.record.ID), m.record.Name, m.record.Architecture
	m.labels = all
}

// node returns the public view of a node's state. It requires mu.
func (f *NodeTable) node(m *nodeEntry, now time.Time) Node {
	n := Node{
		Node: m.record, Allocated: m.load.Allocated, Sandboxes: m.load.Sandboxes, Creating: m.load.Creating,
		Warm: m.load.Warm, LastSeenAt: m.lastSeen.UTC(), Settings: m.settings.Clone(), StateAt: m.stateAt.UTC(),
		Failures: m.failures.Now(now, f.halfLife()), UsedCPU: m.load.UsedCPU, UsedMemory: m.load.UsedMemory, UsedDisk: m.load.UsedDisk,
		DiskPressure: m.load.DiskPressure, Problems: m.load.Problems, ClockAhead: f.Clocks.ahead(m.record.ID), Contention: m.load.Contention,
	}
	n.Capacity, n.State, n.Labels = m.load.Capacity, m.state, maps.Clone(m.labels)
	if why := m.evacuationReason(); why != "" && !n.Settings.Cordoned {
		n.Settings.Cordoned, n.Settings.Reason = true, why
	}
	if n.State == types.NodeReady {
		state, at := adminState(&n.Settings)
		n.State = state
		if at.After(n.StateAt) {
			n.StateAt = at
		}
	}
	return n
}

// adminState returns the state that the settings give a ready node, and since when. The time is zero if it never changed.
func adminState(s *types.NodeSettings) (types.NodeState, time.Time) {
	switch {
	case !s.Cordoned:
		return types.NodeReady, s.CordonedAt
	case s.Drain.Active():
		return types.NodeDraining, s.Drain.StartedAt
	case s.Drain.Drained():
		return types.NodeDrained, s.Drain.DoneAt
	}
	return types.NodeCordoned, s.CordonedAt
}

// SetSettings replaces the administrator's settings for a node.
func (f *NodeTable) SetSettings(id types.NodeID, settings types.NodeSettings) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		m.settings = settings
		m.mergeLabels()
		f.refresh(id, nil)
	}
}

// CheckSchedulable returns ErrConflict if a node is cordoned.
func (f *NodeTable) CheckSchedulable(id types.NodeID) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil && m.cordoned() {
		return errdefs.Conflictf("node %s is cordoned and accepts no new sandboxes; run `cloister node uncordon %s`", m.record.Name, m.record.Name)
	}
	return nil
}

// halfLife requires mu.
func (f *NodeTable) halfLife() time.Duration { return f.policy.WithDefaults().FailureHalfLife }

// RecordOutcome updates a node's failure count with the result of a create.
func (f *NodeTable) RecordOutcome(id types.NodeID, failed bool, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil || (!failed && m.failures == scheduler.Failures{}) {
		return
	}
	if failed {
		m.failures = m.failures.Failed(now, f.halfLife())
	} else {
		m.failures = m.failures.Succeeded(now, f.halfLife())
	}
	f.refresh(id, nil)
}

// Allocated returns the resources that a node has reported as allocated.
func (f *NodeTable) Allocated(id types.NodeID) types.Resources {
	return readNode(f, id, func(m *nodeEntry) types.Resources { return m.load.Allocated })
}

// IsDraining reports whether a node's drain is in progress.
func (f *NodeTable) IsDraining(id types.NodeID) bool {
	return readNode(f, id, func(m *nodeEntry) bool { return m.settings.Drain.Active() })
}
