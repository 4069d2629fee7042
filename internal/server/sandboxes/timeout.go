package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// SetTimeout sets a sandbox to expire after timeout, which may be Never. 0 expires it immediately. Errors: ErrInvalid, ErrNotFound,
// ErrConflict if it is paused.
func (c *Manager) SetTimeout(ctx context.Context, id types.SandboxID, timeout time.Duration) (types.Sandbox, error) {
	return c.setTimeout(ctx, id, timeout, false)
}

// Extend is like SetTimeout, but never shortens the lifetime.
func (c *Manager) Extend(ctx context.Context, id types.SandboxID, timeout time.Duration) (types.Sandbox, error) {
	return c.setTimeout(ctx, id, timeout, true)
}

// checkTimeout accepts Never, and the timeouts from minimum to max-timeout. Errors: ErrInvalid.
func (c *Manager) checkTimeout(timeout, minimum time.Duration) error {
	if timeout == wire.Never {
		return nil
	}
	return c.cluster.Limits.CheckTimeout(timeout, minimum)
}

func (c *Manager) setTimeout(ctx context.Context, id types.SandboxID, timeout time.Duration, extend bool) (types.Sandbox, error) {
	if err := c.checkTimeout(timeout, 0); err != nil {
		return types.Sandbox{}, err
	}
	var box types.Sandbox
	err := c.cluster.WhileSteady(ctx, id, func(h cluster.Handle) (err error) {
		box, err = c.sendTimeout(ctx, h, timeout, extend)
		return err
	})
	return box, err
}

func (c *Manager) sendTimeout(ctx context.Context, h cluster.Handle, timeout time.Duration, extend bool) (types.Sandbox, error) {
	id := h.Sandbox.ID
	if h.Sandbox.State == types.StatePaused {
		return types.Sandbox{}, errdefs.Conflictf("sandbox %s is paused and has no timeout until it is resumed; connect to it with a timeout instead", id)
	}
	resp, err := cluster.ShortCommand(ctx, c.cluster, &h, cluster.AgentClient.SetTimeout, &agentv1.SetTimeoutRequest{
		Id: string(id), Timeout: wire.TimeoutToWire(timeout), ExtendOnly: extend,
	})
	if errors.Is(err, errdefs.ErrNotFound) {
		return types.Sandbox{}, cluster.NotFound(id)
	}
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("set the timeout of sandbox %s: %w", id, err)
	}
	return c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
}
