package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Agent returns the client of a node, or ErrUnavailable.
func (c *Cluster) Agent(node types.NodeID) (agentv1connect.AgentServiceClient, error) {
	a, ok := c.agents.Agent(node)
	if !ok {
		return nil, errdefs.Unavailablef("node %s is not connected", c.Nodes.NameOf(node))
	}
	return gatedAgent{a, c, node}, nil
}

// AgentClient is the client of a node.
type AgentClient = agentv1connect.AgentServiceClient

// Method is a method of AgentClient, such as AgentClient.Kill.
type Method[Req, Resp any] = func(AgentClient, context.Context, *Req) (*Resp, error)

// Send sends one request to a node. Errors: ErrUnavailable, and those of the node.
func Send[Req, Resp any](ctx context.Context, c *Cluster, node types.NodeID, method Method[Req, Resp], req *Req) (*Resp, error) {
	agent, err := c.Agent(node)
	if err != nil {
		return nil, err
	}
	resp, err := method(agent, ctx, req)
	return resp, wire.FromNode(node, err)
}

// Call is Send with CallDeadline.
func Call[Req, Resp any](ctx context.Context, c *Cluster, node types.NodeID, method Method[Req, Resp], req *Req) (*Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Limits.CallDeadline)
	defer cancel()
	return Send(ctx, c, node, method, req)
}

// pollInterval is the polling interval for a sandbox in a transient state.
const pollInterval = 20 * time.Millisecond

// Handle is a sandbox together with the client of its node.
type Handle struct {
	Sandbox types.Sandbox
	Agent   agentv1connect.AgentServiceClient
	// Locked means that the caller holds the sandbox's lock. A move is then an abandoned one, whose resolution needs that lock.
	Locked bool
}

// Resolve finds a live sandbox and its node. It waits for a move in progress, and for a planned restart of the node. Errors: ErrNotFound,
// and ErrUnavailable, without waiting, if the node is down.
func (c *Cluster) Resolve(ctx context.Context, id types.SandboxID) (Handle, error) {
	wait, cancel := context.WithTimeout(ctx, c.Limits.CreateDeadline)
	defer cancel()
	box, err := c.awaitArrival(wait, id)
	if err == nil && c.AwaitRestart(wait, box.NodeID) {
		box, err = c.awaitArrival(wait, id)
	}
	if err != nil {
		return Handle{}, err
	}
	if c.Nodes.IsDown(box.NodeID) {
		return Handle{}, c.nodeDownError(box)
	}
	agent, err := c.Agent(box.NodeID)
	return Handle{Sandbox: box, Agent: agent}, err
}

// ResolveSteady is Resolve, but also waits while maintenance interrupts the sandbox.
func (c *Cluster) ResolveSteady(ctx context.Context, id types.SandboxID) (Handle, error) {
	wait, cancel := context.WithTimeout(ctx, c.Limits.CreateDeadline)
	defer cancel()
	for {
		box, err := c.Live(wait, id)
		if err != nil {
			return Handle{}, err
		}
		if box.Outlook() != types.OutlookInterrupted || isAutomatic(ctx) {
			h, err := c.Resolve(wait, id)
			if err != nil || h.Sandbox.Outlook() != types.OutlookInterrupted || isAutomatic(ctx) {
				return h, err
			}
		}
		if !retry.Wait(wait, pollInterval) {
			return Handle{}, StillInterrupted(&box)
		}
	}
}

// WhileSteady calls change with the result of ResolveSteady. It repeats a call that has conflicted with the start of maintenance.
func (c *Cluster) WhileSteady(ctx context.Context, id types.SandboxID, change func(Handle) error) error {
	for repeated := false; ; repeated = true {
		h, err := c.ResolveSteady(ctx, id)
		if err != nil {
			return err
		}
		if err = change(h); !concernsState(err) || isAutomatic(ctx) {
			return err
		}
		box, _ := c.Index.Get(id) // Command has refreshed it
		if box.Outlook() != types.OutlookInterrupted {
			return err
		}
		if repeated {
			return StillInterrupted(&box)
		}
	}
}

// StillInterrupted returns the error for a call that has waited too long for the end of maintenance.
func StillInterrupted(box *types.Sandbox) error {
	route := box.Route()
	return errdefs.Unavailablef("sandbox %s is %s, and will run again; retry later", box.ID, route.Condition())
}

// awaitArrival returns a sandbox once it is not being moved. Errors: ErrNotFound, ErrUnavailable.
func (c *Cluster) awaitArrival(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	for {
		box, err := c.Live(ctx, id)
		if err != nil || box.State != types.StateMigrating {
			return box, err
		}
		if retry.Wait(ctx, pollInterval); ctx.Err() != nil {
			return box, errdefs.Unavailablef("timed out waiting for sandbox %s to move to another node; retry later", id)
		}
	}
}

// Refresh queries the node for a sandbox's current state, which may be newer than the index. Errors: ErrNotFound, ErrUnavailable.
func (c *Cluster) Refresh(ctx context.Context, h Handle) (types.Sandbox, error) {
	resp, err := h.Agent.Get(ctx, &agentv1.GetRequest{Id: string(h.Sandbox.ID)})
	if err = wire.FromNode(h.Sandbox.NodeID, err); errors.Is(err, errdefs.ErrNotFound) {
		return types.Sandbox{}, NotFound(h.Sandbox.ID)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	return c.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
}

// Command sends a request about a sandbox, and retries it while the sandbox is in a transient state or its node restarts. If the sandbox
// moves to another node, Command updates h.
func Command[Req, Resp any](ctx context.Context, c *Cluster, h *Handle, method Method[Req, Resp], req *Req) (*Resp, error) {
	for {
		began := time.Now()
		resp, err := method(h.Agent, ctx, req)
		if err = wire.FromNode(h.Sandbox.NodeID, err); errors.Is(err, errdefs.ErrUnavailable) && c.followRestart(ctx, h, began) {
			continue
		}
		if !concernsState(err) {
			return resp, err
		}
		if c.followMove(ctx, h) {
			continue
		}
		box, lookErr := c.Refresh(ctx, *h)
		if errors.Is(lookErr, errdefs.ErrUnavailable) { // the node may have shut down, so the refusal is not known to be final
			return nil, lookErr
		}
		if lookErr != nil || !isTransient(box.State) {
			return nil, err
		}
		if h.Locked && box.State == types.StateMigrating {
			return nil, errdefs.Unavailablef("its move was interrupted; retry in a few seconds")
		}
		if retry.Wait(ctx, pollInterval); ctx.Err() != nil {
			return nil, err
		}
	}
}

// concernsState reports whether a node's error may be due to the sandbox's state. Some commands report a paused sandbox as not found.
func concernsState(err error) bool {
	return errors.Is(err, errdefs.ErrConflict) || errors.Is(err, errdefs.ErrNotFound)
}

// ShortCommand is Command with CallDeadline for each attempt, and CreateDeadline for all.
func ShortCommand[Req, Resp any](ctx context.Context, c *Cluster, h *Handle, method Method[Req, Resp], req *Req) (*Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Limits.CreateDeadline)
	defer cancel()
	return Command(ctx, c, h, func(agent AgentClient, ctx context.Context, req *Req) (*Resp, error) {
		ctx, cancel := context.WithTimeout(ctx, c.Limits.CallDeadline)
		defer cancel()
		return method(agent, ctx, req)
	}, req)
}

// followMove updates h if the sandbox has moved or is moving to another node, and reports whether it did.
func (c *Cluster) followMove(ctx context.Context, h *Handle) bool {
	box, ok := c.Index.Get(h.Sandbox.ID)
	if moving := box.State == types.StateMigrating; !ok || moving && h.Locked || !moving && box.NodeID == h.Sandbox.NodeID {
		return false
	}
	box, err := c.awaitArrival(ctx, h.Sandbox.ID)
	if err != nil || box.NodeID == h.Sandbox.NodeID && box.Generation == h.Sandbox.Generation {
		return false
	}
	agent, err := c.Agent(box.NodeID)
	if err != nil {
		return false
	}
	h.Sandbox, h.Agent = box, agent
	return true
}

// MarkTransient sets a transient state in the index until done is called or the node reports a newer one. Nodes do not report states that
// last milliseconds, and proxies must hold back traffic during them. If the sandbox was marked lost meanwhile, done corrects that too,
// because the node may never have received the command.
func (c *Cluster) MarkTransient(h Handle, from, through types.SandboxState) (done func()) {
	cause := h.Sandbox.Cause
	if from == types.StateRunning && through == types.StateMigrating {
		cause = types.CauseMove
	}
	return c.markTransient(&h.Sandbox, from, through, cause, h.Sandbox.Reason)
}

// MarkPausing is MarkTransient for the pause of a running sandbox.
func (c *Cluster) MarkPausing(h Handle, cause types.Cause, reason string) (done func()) {
	return c.markTransient(&h.Sandbox, types.StateRunning, types.StatePausing, cause, reason)
}

func (c *Cluster) markTransient(box *types.Sandbox, from, through types.SandboxState, cause types.Cause, reason string) (done func()) {
	marked := false
	c.Index.Change(box.ID, time.Now(), func(e *Entry) bool {
		marked = e.Sandbox.State == from && e.Sandbox.Generation == box.Generation
		e.Sandbox.State = through
		e.Sandbox.Cause, cause = cause, e.Sandbox.Cause
		e.Sandbox.Reason, reason = reason, e.Sandbox.Reason
		return marked
	})
	return func() {
		c.Index.Change(box.ID, time.Now(), func(e *Entry) bool {
			switch {
			case !marked || e.Sandbox.Generation != box.Generation:
				return false
			case e.Sandbox.State == through:
				e.Sandbox.State, e.Sandbox.Cause, e.Sandbox.Reason = from, cause, reason
			case e.StateBeforeLoss != through:
				return false
			default:
				if e.StateBeforeLoss, e.causeBeforeLoss, e.reasonBeforeLoss = from, cause, reason; from == types.StatePaused {
					e.MarkFound() // a paused sandbox is not lost with its node
				}
			}
			return true
		})
	}
}

// isTransient reports whether a state is transient.
func isTransient(s types.SandboxState) bool {
	switch s {
	case types.StateCreating, types.StatePausing, types.StateResuming, types.StateMigrating:
		return true
	case types.StateRunning, types.StatePaused, types.StateStopping, types.StateStopped, types.StateLost,
		types.StateFailed, types.StateDeleted:
	}
	return false
}
