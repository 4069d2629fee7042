package admission

import (
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// claimTTL is how long a claim holds capacity that its owner has not taken.
const claimTTL = time.Minute

// ClaimRequest describes the capacity that sandboxes or a VM need on one other node.
type ClaimRequest struct {
	// Rank is waitqueue.Move or waitqueue.Interrupted.
	Rank waitqueue.Rank
	From types.NodeID
	// Needs must not be empty.
	Needs []scheduler.Request
	// Obsolete, if set, ends the wait without capacity by returning true.
	Obsolete func() bool
}

// Claim is the position in the queue of a move that the server retries. It outlasts the attempts, so that no create takes the capacity
// between them. Its methods do not block, and accept a nil Claim.
type Claim struct {
	Since    time.Time
	reserved chan cluster.Reservations
	cancel   func()
}

// Claim waits for capacity in the background, until ctx is done or the claim is canceled.
func (c *Controller) Claim(ctx context.Context, r ClaimRequest) *Claim {
	ctx, cancel := context.WithCancel(ctx)
	claim := &Claim{Since: time.Now(), reserved: make(chan cluster.Reservations), cancel: cancel}
	var reserved cluster.Reservations
	try := func(held waitqueue.Held) waitqueue.Result {
		nodes := slices.DeleteFunc(c.cluster.Nodes.Suitable(r.Needs[0]), func(id types.NodeID) bool { return id == r.From || held[id] })
		if reserved = c.cluster.Nodes.ReserveOn(nodes, r.Needs...); reserved != nil {
			return waitqueue.Done
		}
		held.Hold(nodes, time.Since(claim.Since))
		return waitqueue.NoCapacity
	}
	position, _ := c.cluster.Queue.Enter(waitqueue.Request{Rank: r.Rank, Project: r.Needs[0].Project, Obsolete: r.Obsolete, Try: try}) // these ranks have no limit
	go func() {
		defer cancel()
		err := position.Wait(ctx)
		if position.Leave(); err != nil || !claim.offer(ctx, reserved) {
			reserved.Release()
		}
	}()
	return claim
}

// offer reports whether the owner has taken the reservations.
func (cl *Claim) offer(ctx context.Context, reserved cluster.Reservations) bool {
	select {
	case cl.reserved <- reserved:
		return true
	case <-time.After(claimTTL):
		close(cl.reserved)
	case <-ctx.Done():
	}
	return false
}

// Take reports whether the wait is over, after which the claim is spent. The caller must release the reservations, which may be nil.
func (cl *Claim) Take() (reserved cluster.Reservations, over bool) {
	if cl == nil {
		return nil, false
	}
	select {
	case reserved = <-cl.reserved:
		return reserved, true
	default:
		return nil, false
	}
}

// Cancel leaves the queue, and releases the capacity unless it was taken.
func (cl *Claim) Cancel() {
	if cl != nil {
		cl.cancel()
	}
}
