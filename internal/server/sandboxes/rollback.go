package sandboxes

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Rollback restores a running or paused sandbox from one of its own snapshots. Its ID and expiry time are unchanged.
// Errors: ErrInvalid, ErrNotFound for the sandbox or the snapshot, ErrConflict for a snapshot of another sandbox,
// ErrExhausted if its node lacks capacity, ErrUnavailable.
func (c *Manager) Rollback(ctx context.Context, id types.SandboxID, snapshot string) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	if snapshot == "" {
		return types.Sandbox{}, errdefs.Invalidf("snapshot is required: specify the ID of one of the sandbox's own snapshots")
	}
	t, b, err := c.templates.ResolveBuild(ctx, snapshot)
	if errors.Is(err, errdefs.ErrNotFound) {
		err = errdefs.NotFoundf("snapshot %.80q does not exist", snapshot)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	if t.Kind != types.TemplateSnapshot || b.Source != string(id) {
		return types.Sandbox{}, errdefs.Conflictf("%.80q is not a snapshot of sandbox %s: a sandbox can only be rolled back to its own snapshots", snapshot, id)
	}
	return c.admitResume(ctx, h, admission.Resume{}, func(h cluster.Handle, _ *admission.Ticket) (types.Sandbox, error) {
		return c.rollBackNow(ctx, h, snapshot, b.ID)
	})
}

func (c *Manager) rollBackNow(ctx context.Context, h cluster.Handle, snapshot, checkpoint string) (types.Sandbox, error) {
	id := h.Sandbox.ID
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	release, err := c.cluster.LockForResume(ctx, &h)
	if err != nil {
		return types.Sandbox{}, err
	}
	defer release()
	return c.replaceGuest(ctx, &h, h.Sandbox.Resources, fmt.Sprintf("roll sandbox %s back to %s", id, snapshot), func() (guestResponse, error) {
		return cluster.Command(ctx, c.cluster, &h, cluster.AgentClient.Rollback, &agentv1.RollbackRequest{Id: string(id), CheckpointId: checkpoint, Permitted: true})
	})
}

// guestResponse is a node's response to a command that replaces a guest.
type guestResponse interface {
	GetLoad() *agentv1.Load
	GetSandbox() *agentv1.Sandbox
}

// replaceGuest sends a command that gives a sandbox a new guest of a size. op starts its error. The caller holds the sandbox's lock.
func (c *Manager) replaceGuest(ctx context.Context, h *cluster.Handle, size types.Resources, op string, send func() (guestResponse, error)) (types.Sandbox, error) {
	if err := c.checkGuestStart(&h.Sandbox); err != nil {
		return types.Sandbox{}, err
	}
	if err := c.prepareNewGuest(ctx, h); err != nil {
		return types.Sandbox{}, err
	}
	return c.admission.WithQuota(ctx, &h.Sandbox, size, func() (types.Sandbox, error) {
		resp, err := send()
		if err != nil {
			return types.Sandbox{}, fmt.Errorf("%s: %w", op, err)
		}
		c.cluster.Nodes.UpdateLoad(h.Sandbox.NodeID, resp.GetLoad())
		return c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
	})
}

// prepareNewGuest checks and attaches what a running or paused sandbox needs to start another guest. The caller holds the sandbox's lock.
func (c *Manager) prepareNewGuest(ctx context.Context, h *cluster.Handle) error {
	if err := c.volumes.CheckResume(&h.Sandbox); err != nil {
		return err
	}
	if err := c.volumes.AttachForResume(ctx, &h.Sandbox); err != nil {
		return err
	}
	return c.narrowPaused(ctx, h)
}
