package sandboxes

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ErrAlreadyPaused marks the ErrConflict of a pause that had nothing to do.
var ErrAlreadyPaused = errors.New("the sandbox is already paused")

// Pause checkpoints a sandbox and releases its CPU and memory. If another pause is in progress, Pause waits for it and succeeds. Errors:
// ErrNotFound, ErrConflict if it is already paused or cannot be saved in its current state, ErrInvalid for an unknown kind,
// ErrUnsupported if its engine cannot save that kind, ErrUnavailable.
func (c *Manager) Pause(ctx context.Context, id types.SandboxID, kind types.CheckpointKind) (types.Sandbox, error) {
	keep, err := wire.KindToWire(kind)
	if err != nil {
		return types.Sandbox{}, err
	}
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	req := &agentv1.PauseRequest{Id: string(id), Kind: keep, Cause: string(types.CauseRequest)}
	if box := &h.Sandbox; box.State != types.StatePaused { // otherwise it gets the usual conflict
		if req.Kind, err = c.saveKind(box.Project, box.Engine, kind, filesOnlySave); err != nil {
			return types.Sandbox{}, fmt.Errorf("pause sandbox %s: %w", id, err)
		}
	}
	if req.GetKind() != keep {
		req.Reason = "paused on request"
	}
	return c.pause(ctx, h, req)
}

// PauseFor pauses a sandbox that its user has not asked to pause, and saves as much as its engine can. If that is only the files, the
// sandbox gets the reason. Errors: those of Pause.
func (c *Manager) PauseFor(ctx context.Context, id types.SandboxID, cause types.Cause, reason string) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	req := &agentv1.PauseRequest{Id: string(id), Kind: wire.SavedKindToWire(h.Sandbox.Engine.BestCheckpoint()), Cause: string(cause)}
	if h.Sandbox.CheckLiveMove() != nil { // it may save only the files
		req.Reason = reason
	}
	return c.pause(ctx, h, req)
}

func (c *Manager) pause(ctx context.Context, h cluster.Handle, req *agentv1.PauseRequest) (types.Sandbox, error) {
	id := h.Sandbox.ID
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	defer c.cluster.MarkPausing(h, types.Cause(req.GetCause()), "")()
	running := h.Sandbox.State != types.StatePaused
	resp, err := cluster.Command(ctx, c.cluster, &h, cluster.AgentClient.Pause, req)
	if errors.Is(err, errdefs.ErrNotFound) {
		return types.Sandbox{}, cluster.NotFound(id)
	}
	if errors.Is(err, errdefs.ErrConflict) {
		if box, refreshErr := c.cluster.Refresh(ctx, h); refreshErr == nil && box.State == types.StatePaused {
			if running {
				return box, nil
			}
			err = cluster.MarkedAs(err, ErrAlreadyPaused)
		}
	}
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("pause sandbox %s: %w", id, err)
	}
	c.cluster.Nodes.UpdateLoad(h.Sandbox.NodeID, resp.GetLoad())
	return c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
}
