package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// claimTTL is how long a claim holds room that its owner has not taken.
const claimTTL = time.Minute

// ErrNoTarget marks the error of a move that no node accepts. A claim may help.
var ErrNoTarget = errors.New("no node accepts the move")

// Rooms are reservations on one node, for sandboxes that move together.
type Rooms []*Reservation

// Of returns the reservation of a sandbox by its index, or nil.
func (all Rooms) Of(i int) *Reservation {
	if i >= len(all) {
		return nil
	}
	return all[i]
}

// Release ends the reservations.
func (all Rooms) Release() {
	for _, r := range all {
		r.Release(nil)
	}
}

// ReserveOn reserves room for all requests on the first of the nodes that accepts them, or returns nil.
func (f *NodeTable) ReserveOn(nodes []types.NodeID, asks ...scheduler.Request) (rooms Rooms) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, node := range nodes {
		if i, known := f.at[node]; !known || !f.acceptsAll(f.views[i], asks) {
			continue
		}
		for i := range asks {
			rooms = append(rooms, f.NewReservation())
			rooms[i].hold(node, asks[i].Resources, asks[i].Resources.MemoryBytes > 0)
		}
		return rooms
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

// suitable returns the nodes that accept a request, best first, and then those that would with fewer sandboxes.
func (f *NodeTable) suitable(ask scheduler.Request) (nodes []types.NodeID) {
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

// Allocated returns the resources that a node has reported as allocated.
func (f *NodeTable) Allocated(id types.NodeID) types.Resources {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m := f.members[id]; m != nil {
		return m.load.Allocated
	}
	return types.Resources{}
}

// IsDraining reports whether a node's drain is in progress.
func (f *NodeTable) IsDraining(id types.NodeID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	return m != nil && m.settings.Drain.Active()
}

// ClaimRequest describes the room that sandboxes need on one other node.
type ClaimRequest struct {
	// Rank is waitqueue.Move or waitqueue.Interrupted.
	Rank waitqueue.Rank
	From types.NodeID
	// Asks must not be empty.
	Asks []scheduler.Request
	// Moot, if set, ends the wait without room.
	Moot func() bool
}

// Claim is the place in the queue of a move that the server retries. It outlasts the attempts, so that no create takes the room
// between them. Its methods do not block, and accept a nil Claim.
type Claim struct {
	Since  time.Time
	rooms  chan Rooms
	cancel func()
}

// Claim waits for room in the background, until ctx is done or the claim is canceled.
func (c *Cluster) Claim(ctx context.Context, req ClaimRequest) *Claim {
	ctx, cancel := context.WithCancel(ctx)
	claim := &Claim{Since: time.Now(), rooms: make(chan Rooms), cancel: cancel}
	var rooms Rooms
	place, _ := c.Queue.Enter(waitqueue.Request{Rank: req.Rank, Project: req.Asks[0].Project, Moot: req.Moot, Try: func(held waitqueue.Held) waitqueue.Result {
		nodes := slices.DeleteFunc(c.Nodes.suitable(req.Asks[0]), func(id types.NodeID) bool { return id == req.From || held[id] })
		if rooms = c.Nodes.ReserveOn(nodes, req.Asks...); rooms != nil {
			return waitqueue.Done
		}
		held.Hold(nodes, time.Since(claim.Since))
		return waitqueue.NoCapacity
	}}) // the queue has no limit for these ranks
	go func() {
		defer cancel()
		err := place.Wait(ctx)
		if place.Leave(); err != nil || !claim.offer(ctx, rooms) {
			rooms.Release()
		}
	}()
	return claim
}

// offer reports whether the owner has taken the rooms.
func (cl *Claim) offer(ctx context.Context, rooms Rooms) bool {
	select {
	case cl.rooms <- rooms:
		return true
	case <-time.After(claimTTL):
		close(cl.rooms)
	case <-ctx.Done():
	}
	return false
}

// Take reports whether the wait is over, after which the claim is spent. The caller must release the rooms, which may be nil.
func (cl *Claim) Take() (rooms Rooms, over bool) {
	if cl == nil {
		return nil, false
	}
	select {
	case rooms = <-cl.rooms:
		return rooms, true
	default:
		return nil, false
	}
}

// Cancel gives up the place, and the room unless it was taken.
func (cl *Claim) Cancel() {
	if cl != nil {
		cl.cancel()
	}
}
