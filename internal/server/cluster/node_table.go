package cluster

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// Node is a node record with its last reported load.
type Node struct {
	types.Node
	Allocated  types.Resources
	Sandboxes  int
	Creating   int
	Warm       int
	LastSeenAt time.Time
	// Settings are the administrator's settings. Their labels override the node's own in Labels.
	Settings types.NodeSettings
	// StateAt is when the node's state last changed.
	StateAt time.Time
	// Failures is the decayed count of recent failures.
	Failures float64
	// UsedCPU, UsedMemory and UsedDisk are the host's utilization from 0 to 1, or 0 if unknown.
	UsedCPU    float64
	UsedMemory float64
	UsedDisk   float64
	// Contention is that of the node's Load.
	Contention *float64
	// DiskPressure explains why the node is low on disk space. It is empty if there is enough.
	DiskPressure string
	// Problems are what the node's checks of its host have found.
	Problems []HostProblem
	// ClockAhead is how far the node's clock is ahead of the server's. It is 0 if the skew is harmless.
	ClockAhead time.Duration
	// Drain is the progress of the node's drain, or nil if there is none.
	Drain *DrainProgress
}

// nodeEntry is the server's state for one node.
type nodeEntry struct {
	record types.Node
	// compat is derived from the record, for the scheduler.
	compat *types.Compatibility
	// state follows from the node's heartbeats: ready, suspect or down.
	state    types.NodeState
	stateAt  time.Time
	settings types.NodeSettings
	// labels merges the node's, the administrator's and the built-in labels. The map is replaced, never modified.
	labels   map[string]string
	failures scheduler.Failures
	arrivals scheduler.Arrivals
	epoch    int64
	acked    int64
	// reported is set once a full report has arrived under the current registration.
	reported bool
	// seenSinceStart is set once a full report has arrived since the server started. overdue means that the node should have registered by
	// now. hasLease means that it has a presence lease.
	seenSinceStart, overdue, hasLease bool
	// downAtStart means that it had no lease when the server started. vmsPending means that it has not reported its VMs since then.
	downAtStart, vmsPending bool
	// inherited means that the index has the previous leader's view of its sandboxes.
	inherited bool
	// restoredAt is when the record was loaded from the store.
	restoredAt time.Time
	// announced is the state that was last announced. disconnected is set if the link closed after the last heartbeat.
	announced    types.NodeState
	disconnected bool
	// stopped is set if the node's last report announced a shutdown. restartedAt is when it last returned from one.
	stopped     bool
	restartedAt time.Time
	lastSeen    time.Time
	load        Load
	// inFlight counts the reservations. unseen has those that load does not include yet, oldest first.
	inFlight int
	unseen   []*Reservation
}

// Load is a node's reported resource usage.
type Load struct {
	Capacity  types.Resources
	Allocated types.Resources
	Sandboxes int
	Creating  int
	Warm      int
	// UsedCPU, UsedMemory and UsedDisk are the host's utilization from 0 to 1.
	UsedCPU    float64
	UsedMemory float64
	UsedDisk   float64
	// DiskPressure explains why the node is low on disk space. It is empty if there is enough.
	DiskPressure string
	Reserve      scheduler.Reserve
	// Problems are what the node's checks of its host have found.
	Problems []HostProblem
	// LowDisk means that the node would evict unused images.
	LowDisk bool
	// Evacuation is how far the node's evacuation has come.
	Evacuation agentv1.Evacuation
	// Version orders the loads of one registration.
	Version      int64
	MaxSandboxes int
	RunQueue     float64
	// Contention is the share of their time that busy guests wait for a CPU, from 0 to 1. It is nil if the node reports none.
	Contention *float64
}

// HostProblem is a condition of a node's host that impairs its sandboxes.
type HostProblem struct{ Check, Detail, Remedy string }

// loadFromWire converts a load. It uses capacity if w has none.
func loadFromWire(w *agentv1.Load, capacity types.Resources) Load {
	if w.GetCapacity() != nil {
		capacity = wire.ResourcesFromWire(w.GetCapacity())
	}
	var problems []HostProblem
	for _, p := range w.GetProblems() {
		problems = append(problems, HostProblem{Check: p.GetCheck(), Detail: p.GetDetail(), Remedy: p.GetRemedy()})
	}
	var contention *float64
	if c := w.GetContention(); w != nil && w.Contention != nil && c >= 0 && c <= 1 {
		contention = &c
	}
	return Load{
		Capacity: capacity, Allocated: wire.ResourcesFromWire(w.GetAllocated()),
		Sandboxes: int(w.GetSandboxes()), Creating: int(w.GetCreating()), Warm: int(w.GetWarm()),
		UsedCPU: w.GetUsedCpu(), UsedMemory: w.GetUsedMemory(), UsedDisk: w.GetUsedDisk(),
		Reserve:      scheduler.Reserve{Open: w.GetReserveOpen(), Blocked: w.GetBarredProjects()},
		DiskPressure: w.GetDiskPressure(), LowDisk: w.GetLowDisk(), Problems: problems, Evacuation: w.GetEvacuation(),
		Version: w.GetVersion(), MaxSandboxes: int(w.GetMaxSandboxes()), RunQueue: w.GetRunQueue(), Contention: contention,
	}
}

// NodeTable tracks the nodes of the cluster and supplies the scheduler's view of them.
type NodeTable struct {
	limits Limits
	routes *RouteLog // notified of changes to node routes
	images *ImageTable
	// roomChanged is called under mu when capacity may have become free.
	roomChanged func()
	// shared means that the cluster has several projects. It changes under mu.
	shared atomic.Bool

	mu sync.Mutex
	// policy is the active policy. It equals configured, unless stored is set because the API overrode it.
	policy     scheduler.Policy
	configured scheduler.Policy
	stored     bool
	random     scheduler.Source
	members    map[types.NodeID]*nodeEntry
	// views is the scheduler's input. at maps each node to its index in views.
	views []scheduler.Node
	at    map[types.NodeID]int
	epoch int64
	// lastReservation is the last ID. It starts at random, because nodes also get IDs from other servers.
	lastReservation uint64
	// next is the round_robin position. sticky has the last node of each sticky key.
	next   int
	sticky *stickyCache
	// transitions are the state changes that Sweep has not returned yet.
	transitions []Transition
	// Clocks has its own mutex.
	Clocks *clocks
}

func newNodeTable(policy scheduler.Policy, random scheduler.Source, limits Limits) *NodeTable {
	f := &NodeTable{
		policy: policy, configured: policy, random: random, limits: limits,
		members: make(map[types.NodeID]*nodeEntry), at: make(map[types.NodeID]int), sticky: newStickyCache(),
		Clocks: newClocks(), roomChanged: func() {}, lastReservation: rand.Uint64() >> 1, //nolint:gosec // not a secret
	}
	f.images = &ImageTable{nodes: f, holders: make(map[string]map[types.NodeID]struct{}), audiences: func(string) []types.Dedication { return nil }}
	return f
}

// restore adds a node from the store. The node is down until it registers.
func (f *NodeTable) restore(n types.Node, settings types.NodeSettings, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := &nodeEntry{record: n, compat: n.Compatibility(), state: types.NodeDown, announced: types.NodeDown, stateAt: now, restoredAt: now, settings: settings, load: Load{Capacity: n.Capacity}}
	m.mergeLabels()
	f.members[n.ID] = m
	f.refresh(n.ID, nil)
}

// Register records a node's registration and returns its epoch. Epochs always increase, even across restarts.
func (f *NodeTable) Register(n types.Node, images []string, now time.Time) (types.Node, int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.epoch = max(f.epoch+1, now.UnixNano())
	f.images.bucket.changes++ // the node may have evicted images for another leader
	n.RegisteredAt, n.State = now.UTC(), types.NodeReady
	m := &nodeEntry{
		record: n, compat: n.Compatibility(), state: types.NodeReady, announced: types.NodeReady, stateAt: now, epoch: f.epoch, lastSeen: time.Now(), load: Load{Capacity: n.Capacity},
	}
	if old := f.members[n.ID]; old != nil {
		if !old.record.RegisteredAt.IsZero() {
			m.record.RegisteredAt = old.record.RegisteredAt
		}
		m.load = old.load
		m.load.Capacity, m.load.Version = n.Capacity, 0
		m.unseen, m.inFlight, m.settings = old.unseen, old.inFlight, old.settings
		m.state, m.stateAt, m.seenSinceStart, m.announced = old.state, old.stateAt, old.seenSinceStart, old.announced
		m.vmsPending, m.stopped, m.restartedAt = old.vmsPending, old.stopped, old.restartedAt // a stopping node may register too
	}
	m.mergeLabels()
	f.members[n.ID] = m
	f.setState(m, types.NodeReady, now)
	set := make(map[string]struct{}, len(images))
	for _, d := range images {
		set[d] = struct{}{}
	}
	f.refresh(n.ID, set)
	return m.record, m.epoch
}

// refresh updates the scheduler's view of a node. A nil images leaves the node's images unchanged. It requires mu.
func (f *NodeTable) refresh(id types.NodeID, images map[string]struct{}) {
	m := f.members[id]
	m.applyDedication()
	f.routes.setNode(types.NodeRoute{
		ID: id, Address: m.record.Address, Down: m.state == types.NodeDown && (m.epoch != 0 || m.overdue), Unheard: !m.seenSinceStart,
	})
	i, ok := f.at[id]
	if !ok {
		i = len(f.views)
		f.at[id] = i
		f.views = append(f.views, scheduler.Node{})
	}
	if images == nil {
		images = f.views[i].Images
	} else {
		f.images.updateHolders(id, f.views[i].Images, images)
	}
	engines, missing := f.usableEngines(&m.record)
	allocated, sandboxes := m.expected()
	f.views[i] = scheduler.Node{
		ID: id, Name: m.record.Name, State: m.state, Cordoned: m.cordoned(), Labels: m.labels, Taints: m.settings.Taints,
		Engines: engines, MissingEngines: missing, Projects: m.record.Projects, Compat: m.compat, Images: images,
		Capacity: m.load.Capacity, Allocated: allocated, Sandboxes: sandboxes, MaxSandboxes: m.load.MaxSandboxes, RunQueue: m.load.RunQueue,
		Creating: max(m.load.Creating, m.inFlight), Warm: m.load.Warm, Failures: m.failures,
		UsedCPU: m.load.UsedCPU, UsedMemory: m.load.UsedMemory, DiskPressure: m.load.DiskPressure, Reserve: m.load.Reserve,
		Contention: m.load.Contention, Arrivals: m.arrivals, HostMilliCPU: m.record.Machine.MilliCPU,
	}
	if m.restarting() {
		f.views[i].State = types.NodeSuspect
	}
	if len(m.load.Problems) > 0 {
		f.views[i].Problem = m.load.Problems[0].Check
	}
}

// Heartbeat records a node's heartbeat and load, and reports whether the node was down. stopping announces its shutdown. Errors:
// ErrConflict if epoch is not the current registration.
func (f *NodeTable) Heartbeat(id types.NodeID, epoch int64, load *agentv1.Load, stopping bool, now time.Time) (back bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil || m.epoch != epoch || epoch == 0 {
		return false, errdefs.Conflictf("node %s: epoch %d is not its current registration; register again", id, epoch)
	}
	if m.stopped && !stopping {
		m.restartedAt = time.Now()
	}
	back, m.stopped = m.state == types.NodeDown, stopping
	f.heartbeat(m, now)
	if load != nil {
		f.setLoad(m, load)
	}
	f.refresh(id, nil)
	return back, nil
}

// heartbeat records a heartbeat. It requires mu.
func (f *NodeTable) heartbeat(m *nodeEntry, now time.Time) {
	m.lastSeen = time.Now() // needs the monotonic clock, which now has lost if it was converted to UTC
	m.disconnected = false
	if m.epoch != 0 {
		f.setState(m, types.NodeReady, now)
	}
}

// Acknowledge records that a node's changes are processed up to sequence, and returns the highest such number.
func (f *NodeTable) Acknowledge(id types.NodeID, sequence int64) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	if m == nil {
		return 0
	}
	m.acked = max(m.acked, sequence)
	return m.acked
}

// RecordOf returns the record that a node registered with.
func (f *NodeTable) RecordOf(id types.NodeID) *types.Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		n := m.record
		return &n
	}
	return &types.Node{ID: id}
}

func (f *NodeTable) epochOf(id types.NodeID) int64 {
	return readNode(f, id, func(m *nodeEntry) int64 { return m.epoch })
}

// Place runs the scheduler. It holds the lock instead of copying the views, because scheduler.Place is pure and takes microseconds.
func (f *NodeTable) Place(r scheduler.Request, now time.Time) scheduler.Decision {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prepare(&r, now)
	d := scheduler.Place(scheduler.Snapshot{Nodes: f.views, Policy: f.policy}, r)
	f.next = d.Next
	return d
}

// List returns all nodes, sorted by name and then ID.
func (f *NodeTable) List(now time.Time) []Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]Node, 0, len(f.members))
	for _, m := range f.members {
		out = append(out, f.node(m, now))
	}
	slices.SortFunc(out, func(a, b Node) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return out
}

// Has reports whether a node has ever registered.
func (f *NodeTable) Has(id types.NodeID) bool {
	return readNode(f, id, func(*nodeEntry) bool { return true })
}
