package sandboxes

import (
	"cmp"
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// ownWait returns how long the resumes and forks of a sandbox may wait, and whether its metadata or its project specifies that.
func (c *Manager) ownWait(box *types.Sandbox) (wait time.Duration, specified bool) {
	if box.Metadata[types.KeySeat] != "" { // a workshop shows the refusal to its participant
		return 0, true
	}
	text := cmp.Or(box.Metadata[types.KeyCreateWait], c.cluster.Defaults.Of(box.Project).CreateWait)
	if text == "" {
		return defaultWait, false
	}
	wait, _ = types.ParseCreateWait(text) // both are validated
	return wait, true
}

// resumeWait returns how long a sandbox may wait after its start has failed with err. It leaves half of ctx's time for the start.
func (c *Manager) resumeWait(ctx context.Context, box *types.Sandbox, err error) time.Duration {
	if !isRefusal(err) || box.State == types.StateRunning || c.volumes.CheckResume(box) != nil {
		return 0
	}
	wait, specified := c.ownWait(box)
	if !specified && !lacksCapacity(err) && !c.othersAwaitQuota(ctx, box.Project) {
		return 0
	}
	if deadline, ok := ctx.Deadline(); ok {
		return min(wait, time.Until(deadline)/2)
	}
	return wait
}

// othersAwaitQuota reports whether requests wait for a project's quota. They leave none of it free for a resume that does not wait.
func (c *Manager) othersAwaitQuota(ctx context.Context, p types.Project) bool {
	return c.cluster.Queue.Summary(types.ScopeOf(types.InProject(ctx, p))).ForQuota > 0
}

// rerun describes an operation that starts a guest for an existing sandbox.
type rerun struct {
	box *types.Sandbox
	// size overrides the sandbox's, except for zero fields.
	size types.Resources
	// moves means that the operation moves the sandbox to the node on which it has room.
	moves bool
}

// rerunInTurn calls attempt. If that is refused and the sandbox may wait, it calls it again with room, before any create gets that.
func (c *Manager) rerunInTurn(ctx context.Context, op rerun, attempt func(*room) (types.Sandbox, error)) (types.Sandbox, error) {
	box, err := attempt(c.newRoom())
	wait := c.resumeWait(ctx, op.box, err)
	if wait <= 0 {
		return box, err
	}
	id, from, ask := op.box.ID, op.box.NodeID, c.placesFor(ctx, op)
	t := turn{
		rank: waitqueue.Resume, wait: wait, nodes: &ask, uses: string(id),
		quota: quota.Request{Project: op.box.Project, User: op.box.Metadata[types.KeyUser], Size: ask.Resources, Sandbox: id},
	}
	t.moot = func() bool {
		now, _ := c.cluster.Index.Get(id)
		return now.State == types.StateRunning || now.Gone()
	}
	t.take = func(into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
		if now, _ := c.cluster.Index.Get(id); now.NodeID != from { // a drain has moved it, with its volumes
			return takeNear(now.NodeID, &ask, into, held)
		}
		return takeNear(cmp.Or(ask.Only, from), &ask, into, held)
	}
	if _, specified := c.ownWait(op.box); !specified {
		return afterDefaultWait(c.inTurn(ctx, &t, attempt))
	}
	return c.inTurn(ctx, &t, attempt)
}

// placesFor returns what an operation needs from a node. Only is set if it has no choice.
func (c *Manager) placesFor(ctx context.Context, op rerun) scheduler.Request {
	ask, err := c.Requirements(ctx, op.box, true)
	ask.Resources, ask.Image = cluster.OrElse(op.size, op.box.Resources), "" // a move brings the image
	if v, anchored := c.volumes.Anchor(op.box); anchored && op.moves {
		ask.Only = v.Node
	} else if err != nil || !op.moves {
		ask.Only = op.box.NodeID
	}
	return ask
}

// inPlaceInTurn is rerunInTurn for an operation that cannot move the sandbox. It resolves the sandbox again after a wait.
func (c *Manager) inPlaceInTurn(ctx context.Context, h cluster.Handle, size types.Resources, run func(cluster.Handle) (types.Sandbox, error)) (types.Sandbox, error) {
	return c.rerunInTurn(ctx, rerun{box: &h.Sandbox, size: size}, c.resolving(ctx, h, func(h cluster.Handle, _ *room) (types.Sandbox, error) { return run(h) }))
}

// resolving returns an attempt that calls run with h, and with the sandbox's current handle when it is repeated.
func (c *Manager) resolving(ctx context.Context, h cluster.Handle, run func(cluster.Handle, *room) (types.Sandbox, error)) func(*room) (types.Sandbox, error) {
	repeated := false
	return func(held *room) (box types.Sandbox, err error) {
		if repeated {
			if h, err = c.cluster.Resolve(ctx, h.Sandbox.ID); err != nil {
				return box, err
			}
		}
		repeated = true
		return run(h, held)
	}
}
