package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// readNode returns a value of a node's entry under the table's mutex, or the zero value for an unknown node.
func readNode[T any](f *NodeTable, id types.NodeID, read func(*nodeEntry) T) (value T) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		value = read(m)
	}
	return value
}

// DiskPressure returns the node's last reported reason for disk pressure, or "" if it has none.
func (f *NodeTable) DiskPressure(id types.NodeID) string {
	return readNode(f, id, func(m *nodeEntry) string { return m.load.DiskPressure })
}

// AdmitsToReserve reports whether a node with disk pressure still serves a project.
func (f *NodeTable) AdmitsToReserve(id types.NodeID, p types.Project) bool {
	return readNode(f, id, func(m *nodeEntry) bool { return m.load.Reserve.Admits(p) })
}

// IsOnlySchedulable reports whether no other node accepts new sandboxes.
func (f *NodeTable) IsOnlySchedulable(node types.NodeID) bool {
	return !slices.ContainsFunc(f.Schedulable(), func(n types.NodeID) bool { return n != node })
}

// NameOf returns a node's name, or its ID if it has no name.
func (f *NodeTable) NameOf(id types.NodeID) string {
	n, _ := f.Record(id)
	n.Name = cmp.Or(n.Name, string(id))
	return n.Name
}

// IsReporting reports whether a node has sent a full report and is ready.
func (f *NodeTable) IsReporting(id types.NodeID) bool {
	return readNode(f, id, func(m *nodeEntry) bool { return m.reported && m.state == types.NodeReady })
}

// HasUnregistered reports whether the server started recently and some node has not registered yet.
func (f *NodeTable) HasUnregistered(now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.members {
		if m.epoch == 0 && now.Sub(m.restoredAt) < f.limits.DownAfter {
			return true
		}
	}
	return false
}

// Unreported returns the nodes that have not sent a full report since the server started, sorted by ID.
func (f *NodeTable) Unreported() []types.NodeID {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []types.NodeID
	for id, m := range f.members {
		if !m.seenSinceStart {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

// Peer returns the address at which other nodes reach a node.
func (f *NodeTable) Peer(id types.NodeID) *agentv1.Peer {
	return &agentv1.Peer{NodeId: string(id), Address: readNode(f, id, func(m *nodeEntry) string { return m.record.Address })}
}

// Record returns a node's record with its current state and labels.
func (f *NodeTable) Record(id types.NodeID) (n types.Node, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil {
		return types.Node{}, false
	}
	n = m.record
	n.State, n.Labels = m.state, m.labels
	return n, true
}

// Scale returns a limit of concurrency for a node. n is that for a small one, and for one whose size is unknown.
func (f *NodeTable) Scale(id types.NodeID, n int) int {
	node, _ := f.Record(id)
	return types.ScaleByCPUs(n, int(node.Machine.MilliCPU/1000))
}

// SchedulableSize returns how many small nodes the schedulable ones are worth.
func (f *NodeTable) SchedulableSize() (size int) {
	for _, id := range f.Schedulable() {
		size += f.Scale(id, 1)
	}
	return size
}

// Compatibility returns the properties of a node that its checkpoints depend on, or nil if the node is unknown.
func (f *NodeTable) Compatibility(id types.NodeID) *types.Compatibility {
	return readNode(f, id, func(m *nodeEntry) *types.Compatibility { return m.compat })
}

// IsDown reports whether a known node is down. That includes a live node that has not registered with this server yet: see AwaitNode.
func (f *NodeTable) IsDown(id types.NodeID) bool {
	return readNode(f, id, func(m *nodeEntry) bool { return m.state == types.NodeDown || m.epoch == 0 })
}

// IsReady reports whether a node is sending heartbeats.
func (f *NodeTable) IsReady(id types.NodeID) bool {
	n, ok := f.Record(id)
	return ok && n.State == types.NodeReady
}

// isLost reports whether a node has been down long enough to recover its paused sandboxes elsewhere. A server that has just started waits
// longer, because it does not know when the node went down. It requires mu.
func (f *NodeTable) isLost(m *nodeEntry, now time.Time) bool {
	return m.state == types.NodeDown && (m.epoch != 0 || now.Sub(m.restoredAt) >= 2*f.limits.DownAfter)
}

// Schedulable returns the nodes that are ready and not cordoned.
func (f *NodeTable) Schedulable() []types.NodeID {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []types.NodeID
	for i := range f.views {
		if f.views[i].State == types.NodeReady && !f.views[i].Cordoned {
			out = append(out, f.views[i].ID)
		}
	}
	slices.Sort(out)
	return out
}

// PlaceAmong runs the scheduler on the nodes for which may returns true.
func (f *NodeTable) PlaceAmong(r scheduler.Request, now time.Time, may func(types.Node) bool) scheduler.Decision {
	f.mu.Lock()
	defer f.mu.Unlock()
	views := make([]scheduler.Node, 0, len(f.views))
	for i := range f.views {
		if may(f.members[f.views[i].ID].record) {
			views = append(views, f.views[i])
		}
	}
	r.Random, r.Now = f.random, now
	return scheduler.Place(scheduler.Snapshot{Nodes: views, Policy: f.policy}, r)
}

// Remove deletes a node from the table.
func (f *NodeTable) Remove(id types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i, ok := f.at[id]
	if !ok {
		return
	}
	f.routes.dropNode(id)
	f.images.updateHolders(id, f.views[i].Images, nil)
	last := len(f.views) - 1
	f.views[i] = f.views[last]
	f.at[f.views[i].ID] = i
	f.views[last] = scheduler.Node{}
	f.views = f.views[:last]
	delete(f.at, id)
	delete(f.members, id)
}

// SettingsOf returns the administrator's settings for each node.
func (f *NodeTable) SettingsOf() map[types.NodeID]types.NodeSettings {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make(map[types.NodeID]types.NodeSettings, len(f.members))
	for id, m := range f.members {
		out[id] = m.settings
	}
	return out
}

// MarkDisconnected records that the link to a node broke. The node receives no new sandboxes until its next report.
func (f *NodeTable) MarkDisconnected(id types.NodeID, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil && m.state == types.NodeReady {
		m.disconnected = true
		f.setState(m, types.NodeSuspect, now)
		f.refresh(id, nil)
	}
}

// HasReported reports whether a node has sent a full report since it registered.
func (f *NodeTable) HasReported(id types.NodeID) bool {
	return readNode(f, id, func(m *nodeEntry) bool { return m.reported })
}

// MarkReported records that a node has sent a full report.
func (f *NodeTable) MarkReported(id types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		m.reported = true
		if !m.seenSinceStart {
			m.seenSinceStart = true
			f.refresh(id, nil)
		}
	}
}

// nodeSummary is the state of a node that replication planning needs.
type nodeSummary struct {
	ID     types.NodeID
	Compat *types.Compatibility
	Ready  bool
	// Schedulable means that the node is not cordoned. GivenUp means that its paused sandboxes are recovered elsewhere.
	Schedulable bool
	Lost        bool
	LowDisk     bool
	// Leaving means that the node is being evacuated.
	Leaving bool
	// Has is the set of the node's images and checkpoints.
	Has      map[string]struct{}
	Load     float64
	Labels   map[string]string
	Taints   []types.Taint
	Engines  []string
	Projects types.Dedication
	// Reach is types.Node.Reach.
	Reach types.Dedication
}

// Summaries returns a summary of every node.
func (f *NodeTable) Summaries(now time.Time) []nodeSummary {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]nodeSummary, 0, len(f.views))
	for i := range f.views {
		view := &f.views[i]
		m := f.members[view.ID]
		out = append(out, nodeSummary{
			ID: view.ID, Compat: m.compat, Ready: m.state == types.NodeReady, Schedulable: !m.cordoned(), Leaving: m.load.Evacuation >= agentv1.Evacuation_EVACUATION_LEAVING, Lost: f.isLost(m, now), LowDisk: m.load.LowDisk,
			Has: view.Images, Load: m.load.UsedDisk + float64(m.load.Sandboxes)/(1+float64(m.load.Sandboxes)), Labels: m.labels, Taints: m.settings.Taints, Engines: view.Engines, Projects: view.Projects,
			Reach: m.record.Reach(),
		})
	}
	return out
}

// Status returns a node's name, whether it is in the cluster, and whether it has been down for longer than the grace period.
func (f *NodeTable) Status(id types.NodeID, now time.Time) (name string, known, givenUp bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil {
		return string(id), false, false
	}
	return cmp.Or(m.record.Name, string(id)), true, f.isLost(m, now)
}
