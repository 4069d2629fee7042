package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// checkInterval validates the checkpoint interval in a sandbox's metadata.
func checkInterval(metadata map[string]string) error {
	if _, err := types.ParseCheckpointInterval(metadata[types.KeyCheckpointEvery]); err != nil {
		return fmt.Errorf("metadata %s: %w", types.KeyCheckpointEvery, err)
	}
	return nil
}

// withInterval returns metadata that has the default checkpoint interval, unless it has its own.
func withInterval(metadata map[string]string, fallback string) map[string]string {
	if d, _ := types.ParseCheckpointInterval(fallback); d == 0 || metadata[types.KeyCheckpointEvery] != "" {
		return metadata
	}
	return withValue(metadata, types.KeyCheckpointEvery, fallback)
}

// RecoverRequest has the options of Recover.
type RecoverRequest struct {
	// Timeout is 0 for the sandbox's own.
	Timeout time.Duration
	// HostIsOff is an operator's statement about the host of a removed node. The caller checks the permission.
	HostIsOff bool
}

// Recover returns a lost or failed sandbox to its recovery point, with the same ID, and resumes it. If only the resume fails, the
// sandbox stays paused at that point.
// Errors: ErrNotFound; ErrConflict if it has not ended, has no point, or its volumes or address are taken; ErrUnavailable while its guest may
// still run; those of Connect.
func (c *Manager) Recover(ctx context.Context, id types.SandboxID, req RecoverRequest) (types.Sandbox, error) {
	timeout := req.Timeout
	if err := c.checkTimeout(timeout, time.Second); err != nil && timeout != 0 {
		return types.Sandbox{}, err
	}
	ended, err := c.Get(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	returned := false
	box, err := c.admission.AdmitResume(ctx, admission.Resume{Sandbox: &ended, Moves: true}, func(t *admission.Ticket) (box types.Sandbox, err error) {
		if !returned {
			if box, err = c.returnToPoint(ctx, id, req.HostIsOff); err != nil {
				return types.Sandbox{}, err
			}
			timeout = cmp.Or(timeout, ownTimeout(&box))
			returned = true
		}
		h, err := c.cluster.Resolve(ctx, id)
		if err == nil {
			box, _, err = c.resumeNow(ctx, h, ConnectRequest{Timeout: timeout, capacity: t.Capacity})
		}
		return box, err
	})
	if err != nil && returned {
		err = fmt.Errorf("sandbox %s is paused at its recovery point, but was not resumed: %w", id, err)
	}
	return box, err
}

// returnToPoint makes a recoverable sandbox paused at its recovery point. It is the only way back for a sandbox that has ended: it requires
// proof that the old guest is dead, and reserves the volumes, the address and the quota that the sandbox has released.
func (c *Manager) returnToPoint(ctx context.Context, id types.SandboxID, hostIsOff bool) (box types.Sandbox, err error) {
	if box, err = c.Get(ctx, id); err != nil { // before the lock, which another project must not take
		return box, err
	}
	ctx, cancel := context.WithTimeout(ctx, box.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	release, err := c.cluster.Locks.Acquire(ctx, id)
	if err != nil {
		return box, err
	}
	defer release()
	if box, err = c.Get(ctx, id); err != nil {
		return box, err
	}
	if err := cmp.Or(cluster.CheckSandbox(id), c.checkRecoverable(&box, hostIsOff), c.checkAddress(ctx, &box)); err != nil {
		return box, err
	}
	vols, err := c.reserveAgain(ctx, &box)
	if err != nil {
		return box, fmt.Errorf("recover sandbox %s: %w", id, err)
	}
	defer func() { vols.Release(err) }()
	agent, err := c.cluster.Agent(box.NodeID)
	if err != nil {
		return box, err
	}
	return c.admission.WithQuota(ctx, &box, box.Resources, func() (types.Sandbox, error) {
		resp, err := agent.RecoverSandbox(ctx, &agentv1.RecoverSandboxRequest{Id: string(id)})
		if err != nil {
			return types.Sandbox{}, fmt.Errorf("recover sandbox %s: %w", id, wire.FromNode(box.NodeID, err))
		}
		return c.cluster.IndexResponse(box.NodeID, resp.GetSandbox())
	})
}

// checkRecoverable explains why a sandbox cannot return to a recovery point now, or returns nil.
func (c *Manager) checkRecoverable(box *types.Sandbox, hostIsOff bool) error {
	_, promoted := c.cluster.Records.Replica(box.ID)
	node, replicated := c.cluster.Nodes.NameOf(box.NodeID), c.cluster.Points.Has(box.ID)
	switch down := c.cluster.Nodes.IsDown(box.NodeID) && c.cluster.Nodes.Has(box.NodeID); {
	case c.cluster.Limits.Standalone:
		return errdefs.Unsupportedf("recover sandbox %s: send the request to the server", box.ID)
	case !box.State.Ended():
		return errdefs.Conflictf("sandbox %s is %s: only a lost or failed one can be recovered", box.ID, box.State)
	case down && replicated:
		return errdefs.Unavailablef("sandbox %s may still run on node %s, which is down: wait for the node, or power off its host and run `cloister node rm %[2]s`", box.ID, node)
	case down:
		return errdefs.Unavailablef("sandbox %s may still run on node %s, which is down, and no other node has a recovery point: wait for the node", box.ID, node)
	case promoted, replicated && (!box.Recoverable() || !c.cluster.Nodes.Has(box.NodeID)):
		return errdefs.Unavailablef("the recovery point of sandbox %s is waiting for a node that can restore it; retry later", box.ID)
	case !box.Recoverable():
		return errdefs.Conflictf("sandbox %s has no recovery point: it was never paused, and no periodic checkpoint was saved", box.ID)
	case box.Cause == types.CauseNodeDown:
		return errdefs.Unavailablef("sandbox %s may still run on node %s, which is reconnecting; retry later", box.ID, node)
	case box.Cause == types.CauseNodeRemoved && !hostIsOff:
		return errdefs.Conflictf("sandbox %s may still run on the host of a removed node: once that is powered off, an operator can run "+
			"`cloister sandbox recover --host-is-off %[1]s`", box.ID)
	}
	return nil
}

// MayReturn reports whether a sandbox that has ended can run again, with its node or from a recovery point.
func (c *Manager) MayReturn(box *types.Sandbox) bool {
	return box.Recoverable() || box.Cause == types.CauseNodeDown || c.cluster.Points.Has(box.ID)
}

// checkAddress rejects the recovery of a sandbox whose network was removed, or has given its address to another member.
func (c *Manager) checkAddress(ctx context.Context, box *types.Sandbox) error {
	if box.Address == "" {
		return nil
	}
	name := box.Metadata[types.KeyNetwork]
	network, err := c.networks.Get(types.InProject(ctx, box.Project), name)
	if err != nil {
		return errdefs.Conflictf("sandbox %s was in network %s: create that network again (%v)", box.ID, name, err)
	}
	if i := slices.IndexFunc(network.Members, func(m types.NetworkMember) bool { return m.Address.String() == box.Address }); i >= 0 {
		return errdefs.Conflictf("sandbox %s had the address %s, which sandbox %s has now: kill that one first", box.ID, box.Address, network.Members[i].ID)
	}
	return nil
}

// reserveAgain reserves the volumes that a sandbox released when it ended, and attaches them to its node. If they have moved, so does box.
func (c *Manager) reserveAgain(ctx context.Context, box *types.Sandbox) (*volumes.Reservation, error) {
	var wanted []volumes.MountRequest
	for _, m := range box.Volumes {
		wanted = append(wanted, volumes.MountRequest{Volume: string(m.Volume), Path: m.Path, ReadOnly: m.ReadOnly, SubPath: m.SubPath})
	}
	vols, err := c.volumes.Reserve(types.InProject(ctx, box.Project), wanted)
	if err != nil {
		return nil, err
	}
	if vols.Node != "" && vols.Node != box.NodeID {
		*box, err = c.Mover.MoveRecoverable(ctx, *box, vols.Node)
	}
	if err == nil && vols.NeedsAttach() {
		err = vols.Attach(ctx, box.NodeID)
	}
	if err != nil {
		vols.Release(nil)
		return nil, err
	}
	return vols, nil
}
