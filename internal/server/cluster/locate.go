package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// IsHome reports whether a sandbox belongs to a node according to the server's records, whatever other nodes report. It is always true in a
// standalone control plane.
func (c *Cluster) IsHome(node types.NodeID, id types.SandboxID) bool {
	return c.Limits.Standalone || c.HomeOf(id) == node
}

// OfNode returns the IDs of the sandboxes that belong to a node.
func (c *Cluster) OfNode(node types.NodeID, ids []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !c.IsHome(node, types.SandboxID(id)) })
}

// SandboxFromWire converts a node's sandbox message, and translates its expiry time to the server's clock.
func (c *Cluster) SandboxFromWire(node types.NodeID, w *agentv1.Sandbox) (types.Sandbox, error) {
	box, err := wire.SandboxFromWire(node, w)
	box.EndAt = c.Nodes.Clocks.toServerTime(node, box.EndAt)
	box.Emulated = box.Engine.UsesVM() && c.Nodes.RecordOf(node).Emulates
	return box, err
}

// IndexResponse indexes the sandbox in a node's response and returns it.
func (c *Cluster) IndexResponse(node types.NodeID, w *agentv1.Sandbox) (types.Sandbox, error) {
	box, err := c.SandboxFromWire(node, w)
	if err == nil {
		err = c.CheckReported(&box)
	}
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("read the response of node %s: %w", node, err)
	}
	if box.Received || !c.IsHome(node, box.ID) || c.Records.Outdated(&box) {
		return types.Sandbox{}, errdefs.Unavailablef("sandbox %s is being moved; retry later", box.ID)
	}
	c.Index.Apply(&Entry{Sandbox: box, Epoch: c.Nodes.epochOf(node)}, time.Now())
	return box, nil
}

// Existing returns a sandbox that is not deleted. Errors: ErrNotFound, ErrUnavailable.
func (c *Cluster) Existing(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	box, err := c.Locate(ctx, id)
	if err == nil && box.State == types.StateDeleted {
		return types.Sandbox{}, goneError(box)
	}
	return box, err
}

func goneError(box types.Sandbox) error {
	if box.Reason == "" {
		return errdefs.NotFoundf("sandbox %s is gone", box.ID)
	}
	return errdefs.NotFoundf("sandbox %s is gone: %s", box.ID, box.Reason)
}

// NotFound returns the ErrNotFound for an unknown sandbox.
func NotFound(id types.SandboxID) error { return errdefs.NotFoundf("sandbox %s was not found", id) }

// Locate returns a sandbox, even if it is deleted. Every lookup by ID goes through it, and it enforces project isolation: a sandbox of
// another project is indistinguishable from one that does not exist.
func (c *Cluster) Locate(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	box, err := c.locate(ctx, id)
	if err != nil || types.ScopeOf(ctx).Sees(box.Project) {
		return box, err
	}
	if _, ok := c.agents.Agent(id.Node()); !ok {
		return types.Sandbox{}, c.unreachable(id, id.Node())
	}
	return types.Sandbox{}, NotFound(id)
}

// locate queries a sandbox's node if the index lacks it, as it does after a restart or if another server created the sandbox.
func (c *Cluster) locate(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	if box, ok := c.Lookup(id); ok {
		return box, nil
	}
	node := c.HomeOf(id)
	if node == "" {
		return types.Sandbox{}, NotFound(id)
	}
	agent, ok := c.agents.Agent(node)
	if !ok {
		return types.Sandbox{}, c.unreachable(id, node)
	}
	// Any client can invent IDs, so lookups on nodes are rate-limited.
	if c.Records.KillPending(id) {
		return types.Sandbox{}, NotFound(id)
	}
	if !c.lookups.Allow() { // the sandbox may exist, and a client that got ErrNotFound would abandon it
		return types.Sandbox{}, errdefs.Unavailablef("too many lookups of unknown sandboxes; retry in a second")
	}
	ctx, cancel := context.WithTimeout(ctx, c.Limits.CallDeadline)
	defer cancel()
	resp, err := agent.Get(ctx, &agentv1.GetRequest{Id: string(id)})
	if err = wire.FromNode(node, err); errors.Is(err, errdefs.ErrNotFound) {
		return c.locateMoved(ctx, id, node)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	return c.IndexResponse(node, resp.GetSandbox())
}

// HomeOf returns the node that a sandbox was moved to or, if it never moved, the node that created it.
func (c *Cluster) HomeOf(id types.SandboxID) types.NodeID {
	if p, ok := c.Records.Placement(id); ok && !p.Ended {
		return p.Node
	}
	return id.Node()
}

// locateMoved checks whether another server moved a sandbox that its presumed node does not have.
func (c *Cluster) locateMoved(ctx context.Context, id types.SandboxID, asked types.NodeID) (types.Sandbox, error) {
	if err := c.ReloadPlacement(ctx, id); err != nil {
		return types.Sandbox{}, fmt.Errorf("find sandbox %s: %w", id, err)
	}
	if r, _ := c.Records.Replica(id); r.Returning { // its new node has not received it yet
		return types.Sandbox{}, c.recovering(id, r.Home)
	}
	node := c.HomeOf(id)
	agent, ok := c.agents.Agent(node)
	if node == asked || !ok {
		return types.Sandbox{}, NotFound(id)
	}
	resp, err := agent.Get(ctx, &agentv1.GetRequest{Id: string(id)})
	if err = wire.FromNode(node, err); errors.Is(err, errdefs.ErrNotFound) {
		return types.Sandbox{}, NotFound(id)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	return c.IndexResponse(node, resp.GetSandbox())
}

// unreachable returns ErrNotFound if the node does not exist, and ErrUnavailable if it is only disconnected.
func (c *Cluster) unreachable(id types.SandboxID, node types.NodeID) error {
	if !c.Nodes.Has(node) && c.Limits.Standalone && c.About.Member != nil {
		return errdefs.NotFoundf("sandbox %s is not on this node: send the request to the server at %s", id, strings.Join(c.About.Member().Servers, ", "))
	}
	if !c.Nodes.Has(node) {
		return NotFound(id)
	}
	return errdefs.Unavailablef("sandbox %s: its node %s is not connected", id, node)
}

// MarkDeleted marks a sandbox as deleted because its node no longer has it.
func (c *Cluster) MarkDeleted(id types.SandboxID, reason string) {
	now := time.Now()
	c.Index.Change(id, now, func(e *Entry) bool {
		if e.Sandbox.State == types.StateDeleted {
			return false
		}
		e.Sandbox.State, e.Sandbox.Reason, e.Sandbox.EndedAt = types.StateDeleted, reason, now
		return true
	})
}

// LostReason is the reason recorded for a sandbox that its node has lost.
const LostReason = "its node no longer has it"

// AsDeleted returns a copy of a sandbox that is marked deleted with LostReason.
func AsDeleted(box *types.Sandbox) types.Sandbox {
	out := *box
	out.State, out.Reason = types.StateDeleted, LostReason
	return out
}

// Live returns a sandbox that has not ended. Errors: ErrNotFound, also for a failed or lost sandbox, with the reason; ErrUnavailable if its
// node may return; ErrConflict for a VM.
func (c *Cluster) Live(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	box, err := c.Existing(ctx, id)
	if err == nil {
		err = CheckSandbox(id)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	if box.State == types.StateLost && (c.Nodes.IsDown(box.NodeID) || c.Index.mayReturn(id)) {
		return types.Sandbox{}, c.nodeDownError(box)
	}
	if box.Recoverable() && box.Outlook() == types.OutlookUnreachable {
		return types.Sandbox{}, c.recovering(id, box.NodeID)
	}
	if box.Recoverable() {
		return types.Sandbox{}, errdefs.NotFoundf("sandbox %s has ended (%s): %s; `cloister sandbox recover %[1]s` returns it to its recovery point of %[4]s",
			id, box.State, box.Reason, box.RecoveryPoint.At.Format(time.RFC3339))
	}
	if box.State.Ended() {
		return types.Sandbox{}, errdefs.NotFoundf("sandbox %s has ended (%s): %s", id, box.State, box.Reason)
	}
	return box, nil
}
