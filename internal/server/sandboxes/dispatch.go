package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// attempt tries once to create a sandbox, and releases its room and volumes. o and invalid are the results of prepare.
func (c *Manager) attempt(ctx context.Context, req CreateRequest, o *createSpec, held *room, invalid error) (box types.Sandbox, err error) {
	o.room = held
	defer held.release()
	defer func() { o.volumes.Release(err) }()
	if req.IdempotencyKey != "" {
		return c.createOnce(ctx, &req, *o, invalid)
	}
	if invalid != nil {
		return types.Sandbox{}, invalid
	}
	decision, err := c.choose(ctx, o)
	if err != nil {
		return types.Sandbox{}, err
	}
	if len(decision.Candidates) == 0 {
		return types.Sandbox{}, cluster.Unmet("", &o.request, &decision, cluster.PlacementError(decision))
	}
	box, err = c.withQuota(ctx, o, func() (types.Sandbox, error) { return c.dispatch(ctx, decision.Candidates, o) })
	if err != nil {
		return box, err
	}
	c.recordPlacement(o, &box)
	if err := c.bind(ctx, &box, o.msg, &o.injection); err != nil {
		return box, err
	}
	return box, c.killIfAbandoned(ctx, box.ID)
}

// killIfAbandoned kills a new sandbox whose ID no caller will receive, and returns the error of ctx.
func (c *Manager) killIfAbandoned(ctx context.Context, id types.SandboxID) error {
	if !errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	err := c.Kill(context.WithoutCancel(ctx), id)
	c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "create abandoned by its caller", slog.String("sandbox_id", string(id)), slog.Bool("killed", err == nil))
	return ctx.Err()
}

// choose returns the candidate nodes. If volumes must be moved to the node, it moves them and restricts the request to that one.
func (c *Manager) choose(ctx context.Context, o *createSpec) (scheduler.Decision, error) {
	d := o.room.node.Place(o.request)
	if len(d.Candidates) == 0 || !o.volumes.NeedsAttach() {
		return d, nil
	}
	node, err := o.volumes.ChooseNode(d.Candidates[0])
	if err != nil {
		return d, err
	}
	if node != d.Candidates[0] {
		o.request.Only = node
	}
	if !o.room.node.Take(node, o.request) { // before the volumes are moved there
		return c.choose(ctx, o)
	}
	d.Candidates = []types.NodeID{node}
	if err = o.volumes.Attach(ctx, node); !errors.Is(err, volumes.ErrNoHostDir) || o.request.Only != "" || ctx.Err() != nil {
		o.request.Only = node
		return d, err
	}
	return c.chooseAnother(ctx, o, node, err)
}

// dispatch tries nodes until one creates the sandbox, the candidates first. It skips a node that is full, unreachable or cannot get the
// template. Any other error would be the same on every node.
func (c *Manager) dispatch(ctx context.Context, candidates []types.NodeID, o *createSpec) (box types.Sandbox, err error) {
	timeout := c.cluster.Limits.CreateDeadline
	if o.msg.GetCheckpointId() != "" {
		timeout = o.request.Resources.SaveTimeout(timeout)
	}
	if slices.ContainsFunc(candidates, func(n types.NodeID) bool { return c.cluster.Nodes.Lacks(n, o.msg.GetImageDigest()) }) {
		const slowTransfer = 20 << 20 // bytes per second
		timeout += time.Duration(o.imageBytes/slowTransfer) * time.Second
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	unknown := false
	err = o.room.node.Try(o.request, candidates, func() (next bool, err error) {
		if box, err = c.cluster.Create(ctx, o.room.node, o.msg); err != nil && unknown {
			err = cluster.MarkedAs(err, errdefs.ErrOutcomeUnknown)
		}
		unknown = errors.Is(err, errdefs.ErrOutcomeUnknown)
		return (declined(err) || errors.Is(err, errdefs.ErrUnavailable)) && ctx.Err() == nil, err
	})
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("create sandbox from %s: %w", o.msg.GetTemplateName(), err)
	}
	return box, nil
}
