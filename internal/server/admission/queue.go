package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// maxQueuedOnNode is the number of creates in flight on a node above which waiting creates stay in the server's queue. In the node's
// queue, they would use up their CreateDeadline.
const maxQueuedOnNode = 64

// waiter is a client's request in the queue.
type waiter struct {
	rank  waitqueue.Rank
	wait  Wait
	quota quota.Request
	needs scheduler.Request
	// uses is the ID of the template or the paused sandbox that must not be deleted during the wait.
	uses string
	// holds is the only node that a resume can use, or "".
	holds types.NodeID
	// prefer, if set, returns the node to try first, or "".
	prefer func() types.NodeID
	// obsolete, if set, reports that the request should stop waiting.
	obsolete func() bool
}

// enqueue calls attempt whenever the queue has reserved quota and capacity, until that is not refused. If the queue is full or the wait is
// over, it makes a last attempt without a reservation.
func (c *Controller) enqueue(ctx context.Context, w *waiter, attempt Attempt) (types.Sandbox, error) {
	if err := c.cluster.AwaitUsage(ctx, w.quota.Project, w.quota.User); err != nil {
		return types.Sandbox{}, err
	}
	t := c.newTicket()
	t.Queued = true
	defer t.Release()
	position, full := c.cluster.Queue.Enter(waitqueue.Request{
		Rank: w.rank, Project: w.quota.Project, Lane: c.laneOf(w), Size: w.quota.Size, Uses: w.uses, Holds: w.holds, Obsolete: w.obsolete,
		Try: func(held waitqueue.Held) waitqueue.Result { return w.reserve(t, held) },
	})
	if full != nil {
		box, err := t.run(attempt)
		return box, w.explain(err, "; "+full.Error())
	}
	defer position.Leave()
	waiting, cancel := context.WithTimeout(ctx, w.wait.Limit)
	defer cancel()
	for {
		if err := position.Wait(waiting); ctx.Err() != nil || errors.Is(err, errdefs.ErrUnavailable) {
			return types.Sandbox{}, cmp.Or(ctx.Err(), err)
		}
		over, reserved := waiting.Err() != nil, t.quota != nil
		box, err := t.run(attempt)
		if over {
			return box, w.explain(err, fmt.Sprintf("; the request has waited %v for room (`cloister project create-wait`)", w.wait.Limit.Round(time.Millisecond)))
		}
		if !reserved || !IsRefusal(err) {
			return box, w.explain(err, "")
		}
	}
}

// explain appends a note to a refusal, and marks it with ErrWaited after a default wait. It returns other errors unchanged.
func (w *waiter) explain(err error, note string) error {
	if !IsRefusal(err) {
		return err
	}
	if w.wait.Default {
		err = cluster.MarkedAs(err, waitqueue.ErrWaited)
	}
	return fmt.Errorf("%w%s", err, note)
}

func (c *Controller) laneOf(w *waiter) waitqueue.Lane {
	r := &w.needs
	lane := waitqueue.Lane{Nodes: fmt.Sprintf("%q %q %v %v %t %q", r.Engine, r.Only, r.Selector, r.Tolerations, r.Resources.GPUs > 0, r.Resources.GPUModel)}
	if limits, _ := c.cluster.Quotas.OfUser(w.quota.User); limits != (types.Quota{}) {
		lane.User = w.quota.User
	}
	return lane
}

// reserve takes both the quota and the capacity for a request, or neither. Only a resume keeps its quota while it lacks capacity: creates
// on other nodes would take that quota, and the two might never be free together.
func (w *waiter) reserve(t *Ticket, held waitqueue.Held) waitqueue.Result {
	switch now, ever := t.cluster.Quotas.Fits(w.quota); {
	case !ever:
		return waitqueue.Done
	case !now:
		return waitqueue.NoQuota
	}
	result := w.reserveCapacity(t.Capacity, held)
	if t.Capacity.Node() == "" && (result != waitqueue.NoCapacity || w.rank != waitqueue.Resume) {
		t.Release()
		return result
	}
	if t.quota == nil {
		t.quota = t.cluster.Quotas.TryTake(w.quota)
	}
	if t.quota == nil {
		t.Release()
		return waitqueue.NoQuota
	}
	return result
}

// reserveCapacity reserves the preferred node, or else the best other that is not held. It returns Done without a reservation if waiting
// cannot help.
func (w *waiter) reserveCapacity(into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
	needs, preferred := w.needs, types.NodeID("")
	if w.prefer != nil {
		preferred = w.prefer()
	}
	if preferred != "" && !held[preferred] {
		if now, ever := into.TakeCapacity(preferred, needs.Resources); now || !ever && needs.Only != "" {
			return waitqueue.Done
		}
	}
	if preferred != "" && needs.Only != "" {
		return waitqueue.NoCapacity
	}
	needs.MaxCreating, needs.Except = maxQueuedOnNode, held.Except(needs.Except)
	d := into.Place(needs)
	switch {
	case d.TooLarge:
		return waitqueue.Done
	case !slices.ContainsFunc(d.Verdicts, scheduler.Verdict.Suitable) && slices.ContainsFunc(d.Verdicts, rejectsOnlyThis):
		return waitqueue.NoNode
	case len(d.Candidates) == 0 || !into.Take(d.Candidates[0], needs):
		return waitqueue.NoCapacity
	}
	return waitqueue.Done
}

// rejectsOnlyThis reports whether a node that rejects a request may accept others of its lane.
func rejectsOnlyThis(v scheduler.Verdict) bool {
	return v.Rejection == scheduler.TooLarge || v.Rejection == scheduler.NoImage || v.Rejection == scheduler.Incompatible
}
