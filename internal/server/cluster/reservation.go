package cluster

import (
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// Reservation counts a request against a node until the node's load includes it. The request carries the reservation's ID, and the load
// lists the IDs that the node has admitted, so each request counts exactly once. It is for one goroutine at a time.
type Reservation struct {
	table *NodeTable

	// The fields are written under the table's mutex. node is empty while nothing is reserved.
	id   uint64
	node types.NodeID
	size types.Resources
	// runs means that the request is for a running sandbox.
	runs bool
}

// ID returns the ID to send with the request. Each use of the reservation has another.
func (r *Reservation) ID() uint64 { return r.id }

// Node returns the node on which the reservation holds room, or "".
func (r *Reservation) Node() types.NodeID { return r.node }

// Covers reports whether the reservation, which may be nil, holds room of at least a size.
func (r *Reservation) Covers(size types.Resources) bool {
	return r != nil && r.node != "" && size.Fits(r.size)
}

// NewReservation returns a reservation that holds nothing yet.
func (f *NodeTable) NewReservation() *Reservation { return &Reservation{table: f} }

// Reserve counts a request against a node, whether or not it fits. runs means that it is for a running sandbox.
func (f *NodeTable) Reserve(node types.NodeID, size types.Resources, runs bool) *Reservation {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.NewReservation()
	r.hold(node, size, runs)
	return r
}

// InFlight returns the number of reservations on a node.
func (f *NodeTable) InFlight(node types.NodeID) int {
	return readNode(f, node, func(m *nodeEntry) int { return m.inFlight })
}

// hold requires the table's mu.
func (r *Reservation) hold(node types.NodeID, size types.Resources, runs bool) {
	f := r.table
	f.lastReservation++
	r.id, r.node, r.size, r.runs = f.lastReservation, node, size, runs
	if m := f.members[node]; m != nil {
		m.unseen = append(m.unseen, r)
		m.inFlight++
		f.refresh(node, nil)
	}
}

// drop requires the table's mu.
func (r *Reservation) drop() {
	if m := r.table.members[r.node]; m != nil {
		m.unseen = slices.DeleteFunc(m.unseen, func(o *Reservation) bool { return o == r })
		m.inFlight = max(0, m.inFlight-1) // the node may have been removed and added again
		r.table.refresh(r.node, nil)
	}
	r.node = ""
}

// Release ends the reservation, with the load from the node's response or nil. Further calls do nothing.
func (r *Reservation) Release(load *agentv1.Load) {
	if r.node == "" {
		return
	}
	f := r.table
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applyResponse(r.node, load)
	if m := f.members[r.node]; m != nil && r.runs && load != nil {
		m.arrivals = m.arrivals.Add(time.Now())
	}
	r.drop()
	f.roomChanged()
}

// Place is NodeTable.Place for the reservation's request, which may use the room that the reservation holds.
func (r *Reservation) Place(ask scheduler.Request) scheduler.Decision {
	f := r.table
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prepare(&ask, time.Now())
	if r.node != "" {
		defer r.hold(r.node, r.size, r.runs)
		ask.Start = f.at[r.node] // round_robin has already chosen
		r.drop()
		return scheduler.Place(scheduler.Snapshot{Nodes: f.views, Policy: f.policy}, ask)
	}
	d := scheduler.Place(scheduler.Snapshot{Nodes: f.views, Policy: f.policy}, ask)
	f.next = d.Next
	return d
}

// Take moves the reservation to a node, and reports true, if the node still accepts the sandbox. Otherwise it changes nothing.
func (r *Reservation) Take(node types.NodeID, ask scheduler.Request) bool {
	f := r.table
	f.mu.Lock()
	defer f.mu.Unlock()
	i, known := f.at[node]
	if !known {
		return false
	}
	f.prepare(&ask, time.Now())
	was := *r
	r.drop()
	if scheduler.Accepts(&f.views[i], f.policy, &ask) {
		r.hold(node, ask.Resources, true)
		return true
	}
	if was.node != "" {
		r.hold(was.node, was.size, was.runs)
	}
	return false
}

// TakeCapacity reserves capacity on a sandbox's own node, where only the capacity matters. ever is false if the sandbox exceeds the whole node.
// The reservation must hold nothing.
func (r *Reservation) TakeCapacity(node types.NodeID, size types.Resources) (now, ever bool) {
	f := r.table
	f.mu.Lock()
	defer f.mu.Unlock()
	i, known := f.at[node]
	if !known {
		return false, false
	}
	v := scheduler.Explain(scheduler.Snapshot{Nodes: f.views[i : i+1], Policy: f.policy}, scheduler.Request{Resources: size}).Verdicts[0]
	if v.Fits() > 0 {
		r.hold(node, size, true)
	}
	return r.node != "", size.Fits(v.Limit)
}

// Reservations are on one node, for sandboxes that move together.
type Reservations []*Reservation

// Of returns the reservation of a sandbox by its index, or nil.
func (all Reservations) Of(i int) *Reservation {
	if i >= len(all) {
		return nil
	}
	return all[i]
}

// Release ends the reservations.
func (all Reservations) Release() {
	for _, r := range all {
		r.Release(nil)
	}
}

// ReserveOn reserves capacity for all requests on the first of the nodes that accepts them, or returns nil.
func (f *NodeTable) ReserveOn(nodes []types.NodeID, asks ...scheduler.Request) (all Reservations) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, node := range nodes {
		if i, known := f.at[node]; !known || !f.acceptsAll(f.views[i], asks) {
			continue
		}
		for i := range asks {
			all = append(all, f.NewReservation())
			all[i].hold(node, asks[i].Resources, asks[i].Resources.MemoryBytes > 0)
		}
		return all
	}
	return nil
}

// acceptsAll requires mu.
func (f *NodeTable) acceptsAll(view scheduler.Node, asks []scheduler.Request) bool {
	for i := range asks {
		if !scheduler.Accepts(&view, f.policy, &asks[i]) {
			return false
		}
		view.Allocated, view.Sandboxes = view.Allocated.Add(asks[i].Resources), view.Sandboxes+btoi(asks[i].Resources.MemoryBytes > 0)
	}
	return true
}

// Suitable returns the nodes that accept a request, best first, and then those that would with fewer sandboxes.
func (f *NodeTable) Suitable(ask scheduler.Request) (nodes []types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ask.Now = time.Now()
	for _, v := range scheduler.Explain(scheduler.Snapshot{Nodes: f.views, Policy: f.policy}, ask).Verdicts {
		if v.Suitable() {
			nodes = append(nodes, v.Node)
		}
	}
	return nodes
}

// UpdateLoad records the load that a node included in a response. A nil load is ignored.
func (f *NodeTable) UpdateLoad(id types.NodeID, load *agentv1.Load) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applyResponse(id, load)
}

// applyResponse is UpdateLoad for callers that hold mu. A response counts as a heartbeat.
func (f *NodeTable) applyResponse(id types.NodeID, load *agentv1.Load) {
	if m := f.members[id]; m != nil && load != nil {
		f.heartbeat(m, time.Now())
		f.setLoad(m, load)
		f.refresh(id, nil)
	}
}

// setLoad records a load, unless a newer one has overtaken it. It requires mu.
func (f *NodeTable) setLoad(m *nodeEntry, load *agentv1.Load) {
	m.unseen = slices.DeleteFunc(m.unseen, func(r *Reservation) bool { return slices.Contains(load.GetAdmitted(), r.id) })
	if load.GetVersion() >= m.load.Version {
		m.load = loadFromWire(load, m.load.Capacity)
	}
	f.roomChanged()
}

// expected returns the node's allocation and its number of sandboxes, with the requests that its load does not include yet.
func (m *nodeEntry) expected() (allocated types.Resources, sandboxes int) {
	allocated, sandboxes = m.load.Allocated, m.load.Sandboxes
	for _, r := range m.unseen {
		allocated, sandboxes = allocated.Add(r.size), sandboxes+btoi(r.runs)
	}
	return allocated, sandboxes
}
