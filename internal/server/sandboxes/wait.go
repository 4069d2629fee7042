package sandboxes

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

// maxQueuedOnNode is the number of creates in flight on a node, from which those that may wait stay in the server's queue. In the node's
// queue, they would use up their CreateDeadline.
const maxQueuedOnNode = 64

// defaultWait is how long a request waits for full nodes if neither it nor its project has a create-wait. It leaves half of the SDKs'
// request timeout for the start. Such a request joins the queue only after a refusal, and a full quota refuses it immediately, as on E2B.
const defaultWait = 30 * time.Second

// room is what a request has reserved.
type room struct {
	node *cluster.Reservation
	// quota is nil unless the queue has reserved it.
	quota *quota.Reservation
}

func (c *Manager) newRoom() *room { return &room{node: c.cluster.Nodes.NewReservation()} }

func (r *room) release() {
	r.node.Release(nil)
	if r.quota != nil {
		r.quota.Cancel()
		r.quota = nil
	}
}

// withQuota is Cluster.WithQuota for a create that may already have its quota.
func (c *Manager) withQuota(ctx context.Context, o *createSpec, run func() (types.Sandbox, error)) (types.Sandbox, error) {
	if held := o.room.quota; held != nil {
		o.room.quota = nil
		return cluster.UseQuota(held, run)
	}
	return c.cluster.WithQuota(ctx, o.quota, run)
}

// waitOf returns the create-wait of a create, and whether its metadata or its project specifies that. Errors: ErrInvalid.
func (c *Manager) waitOf(ctx context.Context, req *CreateRequest) (wait time.Duration, specified bool, err error) {
	project := types.ScopeOf(ctx).Project()
	text := cmp.Or(req.Metadata[types.KeyCreateWait], c.cluster.Defaults.Of(project).CreateWait)
	if wait, err = types.ParseCreateWait(text); err != nil {
		return 0, false, fmt.Errorf("metadata %s: %w", types.KeyCreateWait, err)
	}
	if req.Seat != "" || req.Reserve != "" { // a workshop shows the refusal to its participant
		return 0, true, nil
	}
	if scoped := *req; wait > 0 && req.IdempotencyKey != "" && scoped.scopeKey(project) == nil {
		if _, err := c.pins.GetPin(ctx, digest([]byte(scoped.IdempotencyKey))); err == nil { // its sandbox may already have the room
			return 0, true, nil
		}
	}
	return min(wait, cmp.Or(req.MaxWait, wait)), text != "", nil
}

// isFull reports whether a create was refused although a node would accept it with fewer sandboxes.
func (c *Manager) isFull(o *createSpec, err error) bool {
	return o.msg != nil && lacksCapacity(err) && slices.ContainsFunc(c.cluster.Nodes.Place(o.request, time.Now()).Verdicts, scheduler.Verdict.Suitable)
}

// afterDefaultWait marks a refusal with ErrWaited.
func afterDefaultWait(box types.Sandbox, err error) (types.Sandbox, error) {
	if isRefusal(err) {
		err = cluster.MarkedAs(err, waitqueue.ErrWaited)
	}
	return box, err
}

// turn is a client's request that waits for room.
type turn struct {
	rank  waitqueue.Rank
	wait  time.Duration
	quota quota.Request
	// nodes determines the lane.
	nodes *scheduler.Request
	// take reserves capacity. It returns Done without any if waiting cannot help.
	take func(*cluster.Reservation, waitqueue.Held) waitqueue.Result
	// uses and moot are those of waitqueue.Request.
	uses string
	moot func() bool
}

// createInTurn waits for room, and then creates the sandbox.
func (c *Manager) createInTurn(ctx context.Context, req *CreateRequest, o *createSpec, wait time.Duration) (types.Sandbox, error) {
	o.volumes.Release(nil) // each attempt reserves them
	t := turn{rank: waitqueue.Create, wait: wait, quota: o.quota, nodes: &o.request, uses: string(o.template)}
	t.take = func(into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
		return takeAnywhere(o.request, into, held)
	}
	return c.inTurn(ctx, &t, func(held *room) (types.Sandbox, error) {
		now, err := c.prepare(ctx, req) // the template, the ceiling or a secret may have changed
		if now.quota != o.quota {
			held.release()
		}
		return c.attempt(ctx, *req, &now, held, err)
	})
}

// inTurn calls attempt whenever the queue has reserved room, until that is not refused. When the wait is over, it makes a last attempt
// without the queue.
func (c *Manager) inTurn(ctx context.Context, t *turn, attempt func(*room) (types.Sandbox, error)) (types.Sandbox, error) {
	held := c.newRoom()
	defer held.release()
	if err := c.cluster.AwaitUsage(ctx, t.quota.Project, t.quota.User); err != nil {
		return types.Sandbox{}, err
	}
	place, full := c.cluster.Queue.Enter(waitqueue.Request{
		Rank: t.rank, Project: t.quota.Project, Lane: c.laneOf(t), Size: t.quota.Size, Uses: t.uses, Moot: t.moot,
		Try: func(nodes waitqueue.Held) waitqueue.Result { return c.reserve(t, held, nodes) },
	})
	if full != nil {
		box, err := attempt(held)
		return box, explainRefusal(err, full.Error())
	}
	defer place.Leave()
	waiting, cancel := context.WithTimeout(ctx, t.wait)
	defer cancel()
	for {
		if err := place.Wait(waiting); ctx.Err() != nil || errors.Is(err, errdefs.ErrUnavailable) {
			return types.Sandbox{}, cmp.Or(ctx.Err(), err)
		}
		over, reserved := waiting.Err() != nil, held.quota != nil
		box, err := attempt(held)
		if over {
			return box, explainRefusal(err, fmt.Sprintf("the request has waited %v for room (`cloister project create-wait`)", t.wait.Round(time.Millisecond)))
		}
		if !reserved || !isRefusal(err) {
			return box, err
		}
		held.release()
	}
}

// isRefusal reports whether a request lacked capacity or quota, and has certainly started nothing.
func isRefusal(err error) bool {
	return errors.Is(err, errdefs.ErrExhausted) && !errors.Is(err, errdefs.ErrOutcomeUnknown)
}

// lacksCapacity is isRefusal without the refusals of quotas.
func lacksCapacity(err error) bool { return isRefusal(err) && errdefs.CodeOf(err) == "" }

// explainRefusal adds a note to a refusal.
func explainRefusal(err error, note string) error {
	if !isRefusal(err) {
		return err
	}
	return fmt.Errorf("%w; %s", err, note)
}

func (c *Manager) laneOf(t *turn) waitqueue.Lane {
	r := t.nodes
	lane := waitqueue.Lane{Nodes: fmt.Sprintf("%q %q %v %v %t %q", r.Engine, r.Only, r.Selector, r.Tolerations, r.Resources.GPUs > 0, r.Resources.GPUModel)}
	if limits, _ := c.cluster.Quotas.OfUser(t.quota.User); limits != (types.Quota{}) {
		lane.User = t.quota.User
	}
	return lane
}

// reserve takes both the quota and the capacity for a request, or neither. Only a resume keeps its quota while it lacks capacity: creates
// on other nodes would take that, and the two might never be free together.
func (c *Manager) reserve(t *turn, into *room, held waitqueue.Held) waitqueue.Result {
	switch now, ever := c.cluster.Quotas.Fits(t.quota); {
	case !ever:
		return waitqueue.Done
	case !now:
		return waitqueue.NoQuota
	}
	result := t.take(into.node, held)
	if into.node.Node() == "" && (result != waitqueue.NoCapacity || t.rank != waitqueue.Resume) {
		into.release()
		return result
	}
	if into.quota == nil {
		into.quota = c.cluster.Quotas.TryTake(t.quota)
	}
	if into.quota == nil {
		into.release()
		return waitqueue.NoQuota
	}
	return result
}

// takeAnywhere reserves capacity on the best node that is not held.
func takeAnywhere(ask scheduler.Request, into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
	ask.MaxCreating, ask.Except = maxQueuedOnNode, held.Except(ask.Except)
	d := into.Place(ask)
	switch {
	case d.TooLarge:
		return waitqueue.Done
	case !slices.ContainsFunc(d.Verdicts, scheduler.Verdict.Suitable) && slices.ContainsFunc(d.Verdicts, rejectsOnlyThis):
		return waitqueue.NoNode
	case len(d.Candidates) == 0 || !into.Take(d.Candidates[0], ask):
		return waitqueue.NoCapacity
	}
	return waitqueue.Done
}

// takeNear reserves capacity on a sandbox's own node, or else on another that ask accepts.
func takeNear(home types.NodeID, ask *scheduler.Request, into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
	if !held[home] {
		if now, ever := into.TakeRoom(home, ask.Resources); now || !ever && ask.Only != "" {
			return waitqueue.Done
		}
	}
	if ask.Only != "" {
		return waitqueue.NoCapacity
	}
	return takeAnywhere(*ask, into, held)
}

// rejectsOnlyThis reports whether a node that rejects a request may accept others of its lane.
func rejectsOnlyThis(v scheduler.Verdict) bool {
	return v.Rejection == scheduler.TooLarge || v.Rejection == scheduler.NoImage || v.Rejection == scheduler.Incompatible
}
