package chaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

const (
	// staleAfter is the age at which an unreferenced checkpoint counts as leaked. Replicas without a record are retained for a minute, and
	// a server restart resets that timer.
	staleAfter = 150 * time.Second
	// The data of an interrupted transfer is retained for an hour, so that the next transfer can resume.
	partialPrefix = ".partial-"
	partialAfter  = time.Hour + time.Minute
)

// View is a snapshot of the cluster's actual state.
type View struct {
	// Sandboxes are the server's records by ID, including those of ended sandboxes.
	Sandboxes map[string]client.Sandbox
	Nodes     []client.Node
	Machines  []MachineView
	// Up is the server's uptime.
	Up time.Duration
	// Routed reports, for recently killed sandboxes, whether the proxy still has a route.
	Routed map[string]bool
}

// MachineView is the actual state of one node's host.
type MachineView struct {
	Name     string
	NodeID   string
	Capacity types.Resources
	Records  []journal.Record
	// Sentries are the PIDs of each sandbox.
	Sentries map[string][]int
	// Groups are the sandboxes that have a cgroup.
	Groups []string
	// Links is the number of sandbox network links. Spare is the number that the node creates in advance.
	Links, Spare int
	// DeadConnections are the tracked connections of guests that no longer exist.
	DeadConnections []string
	// Checkpoints maps the name of each checkpoint to its age.
	Checkpoints map[string]time.Duration
	// Seeds has the newest replica of each sandbox. A node may retain it while the sandbox is alive.
	Seeds map[types.SandboxID]string
}

// Violation is a broken invariant.
type Violation struct {
	Rule string `json:"rule"`
	// ID and Machine identify the affected sandbox and host, if any.
	ID      string `json:"id,omitempty"`
	Machine string `json:"machine,omitempty"`
	Text    string `json:"text"`
}

// Check returns the invariants that a healed, idle cluster violates.
func Check(p Promises, v *View) []Violation {
	c := &check{promises: p, view: v}
	for _, n := range v.Nodes {
		if n.State != "ready" {
			c.fail("stuck", "", n.Name, "the node is %s", n.State)
		}
	}
	for _, slot := range slices.Sorted(maps.Keys(p.Boxes)) {
		c.box(p.Boxes[slot])
	}
	for i := range v.Machines {
		c.machine(&v.Machines[i])
	}
	c.server()
	c.addresses()
	return c.found
}

type check struct {
	promises Promises
	view     *View
	found    []Violation
}

func (c *check) fail(rule, id, machine, format string, args ...any) {
	c.found = append(c.found, Violation{Rule: rule, ID: id, Machine: machine, Text: fmt.Sprintf(format, args...)})
}

// box checks that an acknowledged sandbox is in the expected state.
func (c *check) box(b Box) {
	s, known := c.view.Sandboxes[b.ID]
	ended := !known || types.SandboxState(s.State).Ended()
	if b.Pauses && s.State == "paused" && b.mayEnd(c.promises.Now) {
		return
	}
	switch {
	case s.Interrupted && !c.isFull():
		c.fail("stuck", b.ID, "", "the sandbox was not resumed: %s", s.Reason)
	case s.Interrupted, !b.Ends.IsZero() && delayed(&s):
	case b.Recovers && ended && b.Belief != Doomed && !s.RecoveryPointAt.IsZero():
		c.fail("lost", b.ID, "", "the sandbox is %s, and has not returned to its recovery point: %s", s.State, s.Reason)
	case ended && (b.Belief == Doomed || b.mayEnd(c.promises.Now)):
	case b.mustEnd(c.promises.Now):
		c.fail("late", b.ID, "", "the sandbox is %s, but should have ended by %s", s.State, b.EndsBy)
	case !known:
		c.fail("lost", b.ID, "", "the server has no record of the sandbox, which was acknowledged as %s", b.Belief)
	case ended && b.Excused:
		if s.State == "lost" && s.EndedAt.IsZero() {
			c.fail("lost", b.ID, "", "the sandbox is lost but has no end time")
		}
	case ended:
		c.fail("lost", b.ID, "", "the sandbox, which was acknowledged as %s, is %s: %s", b.Belief, s.State, s.Reason)
	case b.Belief == Running && s.State != "running" || b.Belief == Paused && s.State != "paused":
		c.fail("lost", b.ID, "", "the sandbox was acknowledged as %s and is %s: %s", b.Belief, s.State, s.Reason)
	}
}

// isFull reports whether no node has the memory for another sandbox.
func (c *check) isFull() bool {
	return !slices.ContainsFunc(c.view.Nodes, func(n client.Node) bool {
		return n.Capacity.MemoryBytes-n.Allocated.MemoryBytes >= n.Capacity.MemoryBytes/perNode
	})
}

// server compares the server's records with the nodes' journals.
func (c *check) server() {
	homes := map[string][]string{}
	for i := range c.view.Machines {
		m := &c.view.Machines[i]
		for k := range m.Records {
			if r := &m.Records[k]; !r.State.Ended() && !r.Warm {
				homes[string(r.ID)] = append(homes[string(r.ID)], m.Name)
				c.compare(m, r)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.view.Sandboxes)) {
		s := c.view.Sandboxes[id]
		if types.SandboxState(s.State).Ended() {
			continue
		}
		if _, ok := c.promises.Tags[s.Metadata[tagKey]]; !ok {
			c.fail("orphan", id, "", "no client requested this sandbox")
		}
		if n := len(homes[id]); n != 1 {
			c.fail("twice", id, "", "the server reports %s, and %d nodes have it: %v", s.State, n, homes[id])
		}
	}
	for id := range c.promises.Dead {
		if s, ok := c.view.Sandboxes[id]; ok && !types.SandboxState(s.State).Ended() {
			c.fail("orphan", id, "", "the sandbox was killed and is %s", s.State)
		}
		if c.view.Routed[id] {
			c.fail("orphan", id, "", "the sandbox was killed but the proxy still has its route")
		}
	}
}

// compare compares a node's record of a sandbox with the server's.
func (c *check) compare(m *MachineView, r *journal.Record) {
	id := string(r.ID)
	if r.BuildID != "" {
		return
	}
	s, known := c.view.Sandboxes[id]
	switch {
	case !known || types.SandboxState(s.State).Ended():
		c.fail("orphan", id, m.Name, "the node has the sandbox as %s, the server as %q", r.State, s.State)
	case s.State != string(r.State) || s.NodeID != m.NodeID:
		c.fail("stuck", id, m.Name, "the node reports %s, the server reports %s on node %s", r.State, s.State, s.NodeID)
	case r.State != types.StateRunning && r.State != types.StatePaused:
		c.fail("stuck", id, m.Name, "the sandbox is %s since %s, its deadline is %s", r.State, r.Last.Time, r.Deadline)
	}
}

// machine checks a host for leaked resources and overcommitment.
func (c *check) machine(m *MachineView) {
	live := map[string]bool{}
	named := map[string]bool{}
	for i := range m.Records {
		r := &m.Records[i]
		named[r.Checkpoint], named[r.Source], named[r.RecoveryPoint.Checkpoint] = true, true, true
		live[string(r.ID)] = !r.State.Ended() && r.State != types.StatePaused
		if n := len(m.Sentries[string(r.ID)]); r.State == types.StateRunning && n != 1 {
			c.fail("lost", string(r.ID), m.Name, "the sandbox is running in %d processes", n)
		}
	}
	for id, pids := range m.Sentries {
		if !live[id] {
			c.fail("orphan", id, m.Name, "processes %v remain of a sandbox that is not running on this node", pids)
		}
	}
	for _, id := range m.Groups {
		if !live[id] {
			c.fail("orphan", id, m.Name, "a cgroup remains of a sandbox that is not running on this node")
		}
	}
	running := 0
	for _, ok := range live {
		if ok {
			running++
		}
	}
	if m.Links > running+m.Spare {
		c.fail("orphan", "", m.Name, "%d network links for %d sandboxes and %d spare ones", m.Links, running, m.Spare)
	}
	if len(m.DeadConnections) > 0 {
		c.fail("orphan", "", m.Name, "%d connections of dead guests are tracked, such as %s", len(m.DeadConnections), m.DeadConnections[0])
	}
	c.checkpoints(m, named)
	c.found = append(c.found, Overcommit(m)...)
}

// checkpoints checks for old checkpoints that no record references.
func (c *check) checkpoints(m *MachineView, named map[string]bool) {
	for name, age := range m.Checkpoints {
		most := staleAfter
		if strings.HasPrefix(name, partialPrefix) {
			most = partialAfter
		}
		if !named[name] && min(age, c.view.Up) > most && !c.replicated(m, name) {
			c.fail("orphan", "", m.Name, "checkpoint %s, %s old, belongs to no sandbox", name, age.Round(time.Second))
		}
	}
}

// replicated reports whether a checkpoint belongs to a live sandbox on any node.
func (c *check) replicated(m *MachineView, name string) bool {
	for i := range c.view.Machines {
		for k := range c.view.Machines[i].Records {
			if r := &c.view.Machines[i].Records[k]; (r.Owns(name) || m.Seeds[r.ID] == name) && (!r.State.Ended() || r.Recoverable()) {
				return true
			}
		}
	}
	return false
}

// Overcommit returns a violation if a node has admitted more than its capacity. This invariant also applies during faults.
func Overcommit(m *MachineView) []Violation {
	var sum types.Resources
	for i := range m.Records {
		sum = sum.Add(m.Records[i].Held())
	}
	if sum.MemoryBytes <= m.Capacity.MemoryBytes && sum.MilliCPU <= m.Capacity.MilliCPU {
		return nil
	}
	var who []string
	for i := range m.Records {
		r := &m.Records[i]
		if held := r.Held(); held.MemoryBytes > 0 {
			who = append(who, fmt.Sprintf("%s %s %d MiB, warm %t, %s at %s", r.ID, r.State, held.MemoryBytes>>20, r.Warm, r.Last.Type, r.Last.Time.Format(time.RFC3339Nano)))
		}
	}
	return []Violation{{Rule: "overcommit", Machine: m.Name, Text: fmt.Sprintf("%+v admitted, of %+v: %s", sum, m.Capacity, strings.Join(who, "; "))}}
}

// Standing deletes from sentries each sandbox that has exactly one process and is not running according to the host's journal. Such a
// sandbox is migrating or being cleaned up.
func Standing(sentries map[string][]int, records []journal.Record) {
	runs := make(map[string]bool, len(records))
	for i := range records {
		switch records[i].State { //nolint:exhaustive // in other states, it is frozen or unreachable
		case types.StateRunning, types.StatePausing, types.StateResuming:
			runs[string(records[i].ID)] = true
		default:
		}
	}
	maps.DeleteFunc(sentries, func(id string, pids []int) bool { return len(pids) == 1 && !runs[id] })
}

// Twice returns a violation for each sandbox that has more than one process in the cluster.
func Twice(sentries map[string]map[string][]int) []Violation {
	where := map[string][]string{}
	for machine, all := range sentries {
		for id, pids := range all {
			for range pids {
				where[id] = append(where[id], machine)
			}
		}
	}
	var out []Violation
	for _, id := range slices.Sorted(maps.Keys(where)) {
		if at := where[id]; len(at) > 1 {
			slices.Sort(at)
			out = append(out, Violation{Rule: "twice", ID: id, Text: fmt.Sprintf("processes of the sandbox on %v", at)})
		}
	}
	return out
}
