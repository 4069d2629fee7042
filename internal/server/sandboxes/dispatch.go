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
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// attempt tries once to create a sandbox, and releases its volumes.
func (c *Manager) attempt(ctx context.Context, req *CreateRequest, spec *createSpec, t *admission.Ticket) (box types.Sandbox, err error) {
	defer func() { spec.volumes.Release(err) }()
	d, err := c.choose(ctx, spec, t)
	if err != nil {
		return c.keys.reject(ctx, req, err)
	}
	if req.IdempotencyKey != "" {
		return c.keys.once(ctx, req, &d, func(pin *pinned) (types.Sandbox, error) {
			spec.pin = pin
			return c.start(ctx, spec, t, &d)
		})
	}
	if box, err = c.start(ctx, spec, t, &d); err != nil {
		return box, err
	}
	return box, c.killIfAbandoned(ctx, box.ID)
}

// start takes the quota, dispatches the create and binds the sandbox.
func (c *Manager) start(ctx context.Context, spec *createSpec, t *admission.Ticket, d *scheduler.Decision) (types.Sandbox, error) {
	if len(d.Candidates) == 0 {
		return types.Sandbox{}, cluster.Unmet(spec.msg.GetIdempotencyKey(), &spec.needs, d, cluster.PlacementError(*d))
	}
	if err := t.TakeQuota(ctx, spec.quota); err != nil {
		return types.Sandbox{}, err
	}
	box, err := c.dispatch(ctx, spec, t, d.Candidates)
	if t.Finish(box.ID, err); err != nil {
		return box, err
	}
	c.cluster.Nodes.SetSticky(spec.needs.Key, box.NodeID)
	c.templates.Popular.Used(spec.build, box.StartedAt)
	err = c.bind(ctx, &box, spec.msg, &spec.injection)
	return box, err
}

// choose returns the candidate nodes. If volumes must be moved to the node, it moves them and restricts the request to that one.
func (c *Manager) choose(ctx context.Context, spec *createSpec, t *admission.Ticket) (scheduler.Decision, error) {
	d := t.Capacity.Place(spec.needs)
	if len(d.Candidates) == 0 || !spec.volumes.NeedsAttach() {
		return d, nil
	}
	node, err := spec.volumes.ChooseNode(d.Candidates[0])
	if err != nil {
		return d, err
	}
	if node != d.Candidates[0] {
		spec.needs.Only = node
	}
	if !t.Capacity.Take(node, spec.needs) { // before the volumes are moved there
		return c.choose(ctx, spec, t)
	}
	d.Candidates = []types.NodeID{node}
	if err = spec.volumes.Attach(ctx, node); !errors.Is(err, volumes.ErrNoHostDir) || spec.needs.Only != "" || ctx.Err() != nil {
		spec.needs.Only = node
		return d, err
	}
	return c.chooseAnother(ctx, spec, t, node, err)
}

// dispatch tries nodes until one creates the sandbox, the candidates first. It skips a node that is full, unreachable or cannot get the
// template. Any other error would be the same on every node. With an idempotency key, it records each node before the call, and stops at
// one that may have created the sandbox.
func (c *Manager) dispatch(ctx context.Context, spec *createSpec, t *admission.Ticket, candidates []types.NodeID) (box types.Sandbox, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.createTimeout(spec, candidates))
	defer cancel()
	unknown := false
	send := func() (next bool, err error) {
		if err := c.keys.recordNode(ctx, spec.pin, t.Capacity.Node()); err != nil {
			return false, err
		}
		if box, err = c.cluster.Create(ctx, t.Capacity, spec.msg); err != nil && unknown {
			err = cluster.MarkedAs(err, errdefs.ErrOutcomeUnknown)
		}
		unknown = errors.Is(err, errdefs.ErrOutcomeUnknown)
		return (declined(err) || spec.pin == nil && errors.Is(err, errdefs.ErrUnavailable)) && ctx.Err() == nil, err
	}
	next := true
	if spec.pin.mayHaveReached(candidates[0]) { // its sandbox may be what fills the node
		t.Force(candidates[0], spec.needs.Resources)
		next, err = send()
		candidates = candidates[1:]
		next = next && !errors.Is(err, cluster.ErrNotSent) && len(candidates) > 0
	}
	if next {
		err = t.TryNodes(spec.needs, candidates, send)
	}
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("create sandbox from %s: %w", spec.msg.GetTemplateName(), err)
	}
	return box, nil
}

// createTimeout adds to CreateDeadline the time to load a checkpoint's memory, and to fetch an image that a candidate lacks.
func (c *Manager) createTimeout(spec *createSpec, candidates []types.NodeID) time.Duration {
	timeout := c.cluster.Limits.CreateDeadline
	if spec.msg.GetCheckpointId() != "" {
		timeout = spec.needs.Resources.SaveTimeout(timeout)
	}
	if slices.ContainsFunc(candidates, func(n types.NodeID) bool { return c.cluster.Images.Lacks(n, spec.msg.GetImageDigest()) }) {
		const slowTransfer = 20 << 20 // bytes per second
		timeout += time.Duration(spec.imageBytes/slowTransfer) * time.Second
	}
	return timeout
}

// declined reports whether a node definitely created nothing, so that another can be tried.
func declined(err error) bool {
	return errors.Is(err, errdefs.ErrExhausted) || errors.Is(err, cluster.ErrTemplateMissing) || errors.Is(err, cluster.ErrNotSent)
}

// bind gives a new sandbox its injection. If that fails, it kills the sandbox.
func (c *Manager) bind(ctx context.Context, box *types.Sandbox, msg *agentv1.CreateRequest, spec *injection.Spec) error {
	ctx = context.WithoutCancel(ctx) // the sandbox exists, whether or not the caller waits
	err := c.injection.Bind(ctx, box, msg, spec)
	if err != nil && c.cluster.IsHome(box.NodeID, box.ID) {
		err = errors.Join(err, c.Kill(ctx, box.ID))
	}
	return err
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
