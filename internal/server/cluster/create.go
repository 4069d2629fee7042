package cluster

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Create creates a sandbox on the node of a reservation, which it releases. If the node lacks the image or checkpoint, the request lists
// peers to fetch it from. Errors: ErrTemplateMissing if the fetch failed, ErrNotSent if the node is not connected, ErrOutcomeUnknown if the
// sandbox may have been created.
func (c *Cluster) Create(ctx context.Context, room *Reservation, msg *agentv1.CreateRequest) (types.Sandbox, error) {
	node, what := room.Node(), msg.GetImageDigest()
	if msg.GetCheckpointId() != "" {
		what = msg.GetCheckpointId()
	}
	lacks := c.Images.Lacks(node, what)
	if lacks {
		msg = proto.CloneOf(msg)
		msg.Peers, msg.Bucket = c.Images.Peers(node, what), c.Limits.Bucket
		msg.Keys, msg.Sealed = c.CopyKeys(msg.GetImageDigest()), true // the bucket has no genuine checkpoint of a template
	}
	box, err := c.CreateAt(ctx, room, msg)
	switch {
	case err == nil && msg.Peers != nil:
		c.Images.Set(node, msg.GetImageDigest(), true)
		c.Images.Set(node, msg.GetCheckpointId(), true)
	case errors.Is(err, errdefs.ErrNotFound) && !lacks && c.Images.Lacks(node, what): // an eviction overtook the request
		return c.Create(ctx, c.Nodes.Reserve(node, wire.ResourcesFromWire(msg.GetResources()), true), msg)
	case errors.Is(err, errdefs.ErrNotFound) && msg.GetBucket() && len(msg.GetPeers()) == 0: // an offline node may have it
		err = MarkedAs(errdefs.Unavailablef("no ready node has the template: %v", err), ErrTemplateMissing)
	case errors.Is(err, errdefs.ErrNotFound):
		c.Images.Set(node, what, false)
		err = MarkedAs(err, ErrTemplateMissing)
	}
	return box, err
}

// WithArrival marks the start of a request, from which the records of the sandboxes that it creates measure their wait. A request that
// another daemon has passed on retains its arrival there.
func WithArrival(ctx context.Context) context.Context {
	d := types.DeliveryOf(ctx)
	d.Arrival = cmp.Or(d.Arrival, time.Now())
	return types.WithDelivery(ctx, d)
}

// CreateAt creates a sandbox from what the node already has. It indexes the response immediately, so that the next request finds the
// sandbox.
func (c *Cluster) CreateAt(ctx context.Context, room *Reservation, msg *agentv1.CreateRequest) (types.Sandbox, error) {
	node := room.Node()
	defer room.Release(nil)
	if err := ctx.Err(); err != nil {
		return types.Sandbox{}, MarkedAs(err, ErrNotSent)
	}
	agent, err := c.Agent(node)
	if err != nil {
		c.Nodes.RecordOutcome(node, true, time.Now())
		return types.Sandbox{}, MarkedAs(err, ErrNotSent)
	}
	msg = proto.CloneOf(msg) // forks share it
	msg.Reservation = room.ID()
	delivery := types.DeliveryOf(ctx)
	if !delivery.Arrival.IsZero() {
		msg.Waited = durationpb.New(time.Since(delivery.Arrival))
	}
	if msg.GetIdempotencyKey() == "" { // otherwise the next attempt returns this sandbox
		msg.Attempt = delivery.Attempt
	}
	resp, err := c.callCreate(ctx, agent, msg)
	room.Release(resp.GetLoad())
	// A node that restarts has responded to its creates, or canceled them, before it closes its link.
	unknown := wire.NoResponse(err) || errors.Is(err, errdefs.ErrInterrupted) && !c.Nodes.IsRestarting(node)
	if err = wire.FromNode(node, err); unknown {
		err = MarkedAs(err, errdefs.ErrOutcomeUnknown)
	}
	if ctx.Err() == nil || err == nil { // a canceled request is not the node's failure
		c.Nodes.RecordOutcome(node, IsNodeFault(err), time.Now())
	}
	if errors.Is(err, errdefs.ErrCrashed) { // the node reports nothing of a sandbox that never ran
		c.Emit(ctx, Event{Type: "crashed", NodeID: node, Project: types.ParseProject(msg.GetProject()), Message: err.Error()})
	}
	if errors.Is(err, errdefs.ErrConflict) && errors.Is(ctx.Err(), context.Canceled) { // the node has confirmed the cancellation
		err = MarkedAs(ctx.Err(), ErrNotCreated)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	return c.IndexResponse(node, resp.GetSandbox())
}

// callCreate sends a create. If the caller cancels, it cancels the create with a second call and still waits for the response, which may
// name a sandbox. A server that has lost its leadership does not wait.
func (c *Cluster) callCreate(ctx context.Context, agent agentv1connect.AgentServiceClient, msg *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(c.Limits.CreateDeadline)
	}
	call, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), errdefs.ErrUnavailable) {
			cancel()
		} else if errors.Is(ctx.Err(), context.Canceled) {
			_, _ = agent.CancelCreate(call, &agentv1.CancelCreateRequest{Reservation: msg.GetReservation()}) // without it, the create completes
		}
	})()
	return agent.Create(call, msg)
}
