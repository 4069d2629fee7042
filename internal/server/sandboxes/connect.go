package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

// ConnectRequest has the options of Connect and Resume.
type ConnectRequest struct {
	// Timeout is the minimum remaining lifetime, or Never. It must be at least a second for a paused sandbox.
	Timeout time.Duration
	// Cold boots a paused sandbox from its files, discarding its memory. It is ignored for a running one.
	Cold bool
	// AutoPause, if set, changes whether the timeout pauses the sandbox.
	AutoPause *bool
	// AllowDamaged resumes even from a checkpoint that is known to be damaged.
	AllowDamaged bool
	// interrupted resumes only an interrupted sandbox, with the time that it had left.
	interrupted bool
	// room is what the queue has reserved, if anything.
	room *cluster.Reservation
}

// Connect returns a running sandbox, resuming it if necessary. It only ever extends the timeout of one that is already running. It waits
// for a pause or resume in progress. Errors: ErrInvalid, ErrNotFound, ErrExhausted if no node has capacity, ErrUnsupported if the engine
// cannot cold boot from a memory checkpoint, ErrUnavailable.
func (c *Manager) Connect(ctx context.Context, id types.SandboxID, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	if types.VMID(id).Valid() { // a VM has no timeout
		box, err = c.runningVM(ctx, id)
		return box, false, err
	}
	h, err := c.holdFor(ctx, id, req)
	if err != nil {
		return types.Sandbox{}, false, err
	}
	return c.resume(ctx, h, req)
}

// ConnectWithOwnTimeout is like Connect, but uses the sandbox's own timeout, as auto-resume does.
// Errors: those of Connect.
func (c *Manager) ConnectWithOwnTimeout(ctx context.Context, id types.SandboxID, req ConnectRequest) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	req.Timeout = ownTimeout(&h.Sandbox)
	box, _, err := c.resume(ctx, h, req)
	return box, err
}

// ownTimeout returns the timeout of a sandbox that is resumed without one.
func ownTimeout(box *types.Sandbox) time.Duration { return cmp.Or(box.WakeTimeout(), wire.Never) }

// Resume resumes a paused sandbox. Errors: those of Connect, and ErrConflict if it is running.
func (c *Manager) Resume(ctx context.Context, id types.SandboxID, req ConnectRequest) (types.Sandbox, error) {
	h, err := c.holdFor(ctx, id, req)
	if err != nil {
		return types.Sandbox{}, err
	}
	if h.Sandbox.State == types.StateRunning {
		if h.Sandbox, err = c.cluster.Refresh(ctx, h); err != nil {
			return types.Sandbox{}, err
		}
	}
	if h.Sandbox.State == types.StateRunning {
		return types.Sandbox{}, errdefs.Conflictf("sandbox %s is running: only a paused one can be resumed", id)
	}
	box, _, err := c.resume(ctx, h, req)
	return box, err
}

func (c *Manager) holdFor(ctx context.Context, id types.SandboxID, req ConnectRequest) (cluster.Handle, error) {
	if req.Timeout != wire.Never {
		if err := c.cluster.Limits.CheckTimeout(req.Timeout, 0); err != nil {
			return cluster.Handle{}, err
		}
	}
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return cluster.Handle{}, err
	}
	if h.Sandbox.State != types.StateRunning && req.Timeout != wire.Never {
		return h, c.cluster.Limits.CheckTimeout(req.Timeout, time.Second)
	}
	return h, nil
}

// maxResumeMoves limits the moves of one resume. Other requests can fill the target during a move.
const maxResumeMoves = 8

// resume resumes a sandbox, and waits for room if it may.
func (c *Manager) resume(ctx context.Context, h cluster.Handle, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	if req.interrupted { // its caller retries
		return c.resumeNow(ctx, h, req)
	}
	box, err = c.rerunInTurn(ctx, rerun{box: &h.Sandbox, moves: true}, c.resolving(ctx, h, func(h cluster.Handle, held *room) (types.Sandbox, error) {
		req.room = held.node
		box, resumed, err = c.resumeNow(ctx, h, req)
		return box, err
	}))
	return box, resumed, err
}

// resumeNow resumes a sandbox where it has room. Without a reservation, that is its node or, if that is full, another.
func (c *Manager) resumeNow(ctx context.Context, h cluster.Handle, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	if err := c.checkDamage(&h.Sandbox); err != nil && !req.AllowDamaged {
		return types.Sandbox{}, false, err
	}
	if req.room.Covers(h.Sandbox.Resources) && req.room.Node() != h.Sandbox.NodeID {
		if err := c.MoveForResume(ctx, h.Sandbox.ID, h.Sandbox.NodeID, req.room); err != nil {
			return types.Sandbox{}, false, err
		}
	}
	c.leaveFullDisk(ctx, &h.Sandbox)
	c.awaitEvacuation(ctx, &h.Sandbox)
	if err := c.joinVolumes(ctx, &h.Sandbox); err != nil {
		return types.Sandbox{}, false, err
	}
	for moves := 0; ; moves++ {
		box, resumed, err = c.resumeInPlace(ctx, &h, req)
		automatic := req.interrupted || h.Sandbox.AwaitsMemory() // these are retried until the node has room
		if !lacksCapacity(err) || automatic || moves == maxResumeMoves || c.MoveForResume(ctx, h.Sandbox.ID, h.Sandbox.NodeID, nil) != nil {
			return box, resumed, err
		}
	}
}

// checkDamage rejects a damaged sandbox before its resume withdraws the replica that can repair it.
func (c *Manager) checkDamage(box *types.Sandbox) error {
	if _, replicated := c.cluster.Records.Replica(box.ID); replicated && box.Damaged {
		return errdefs.Unavailablef("the checkpoint of sandbox %s is damaged, and is being replaced by its replica; retry in a few seconds", box.ID)
	}
	return box.CheckDamage()
}

// resumeInPlace resumes a sandbox on the node that has it now, and updates h.
func (c *Manager) resumeInPlace(ctx context.Context, h *cluster.Handle, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	permitted, release, err := c.cluster.LockForResume(ctx, h)
	if err != nil {
		return types.Sandbox{}, false, err
	}
	defer release()
	if err := c.checkGuestStart(&h.Sandbox); err != nil && h.Sandbox.State == types.StatePaused {
		return types.Sandbox{}, false, err
	}
	if err := c.volumes.CheckResume(&h.Sandbox); err != nil {
		return types.Sandbox{}, false, err
	}
	if err := c.volumes.AttachForResume(ctx, &h.Sandbox); err != nil {
		return types.Sandbox{}, false, err
	}
	if err := c.narrowPaused(ctx, h); err != nil {
		return types.Sandbox{}, false, err
	}
	box, err = c.cluster.WithQuota(ctx, resumeQuota(h), func() (types.Sandbox, error) {
		var now types.Sandbox
		now, resumed, err = c.resumeLocked(ctx, *h, req, permitted)
		return now, err
	})
	return box, resumed, err
}

// joinVolumes moves a paused sandbox to the node of a volume that cannot come to it.
func (c *Manager) joinVolumes(ctx context.Context, box *types.Sandbox) error {
	if box.State != types.StatePaused {
		return nil
	}
	if v, ok := c.volumes.Anchor(box); (!ok || v.Node == box.NodeID) && !c.volumes.Stranded(ctx, box) {
		return nil
	}
	return c.MoveForResume(ctx, box.ID, box.NodeID, nil)
}

// leaveFullDisk moves a paused sandbox off a node that lacks disk space. After a failure, enough time remains to resume it on that node.
func (c *Manager) leaveFullDisk(ctx context.Context, box *types.Sandbox) {
	if box.State != types.StatePaused || c.cluster.Nodes.DiskPressure(box.NodeID) == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline/2)
	defer cancel()
	if err := c.MoveForResume(ctx, box.ID, box.NodeID, nil); err != nil {
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox resumes on a full disk", slog.String("sandbox_id", string(box.ID)), cluster.ErrAttr(err))
	}
}

// resumeQuota returns the quota request for running an existing sandbox.
func resumeQuota(h *cluster.Handle) quota.Request {
	return quota.Request{Project: h.Sandbox.Project, User: h.Sandbox.Metadata[types.KeyUser], Size: h.Sandbox.Resources, Sandbox: h.Sandbox.ID}
}

// resumeLocked sends the resume to the node. The caller holds the sandbox's lock.
func (c *Manager) resumeLocked(ctx context.Context, h cluster.Handle, req ConnectRequest, permitted bool) (types.Sandbox, bool, error) {
	id, node := h.Sandbox.ID, h.Sandbox.NodeID
	defer c.cluster.MarkTransient(h, types.StatePaused, types.StateResuming)()
	room := c.cluster.Nodes.NewReservation()
	switch {
	case h.Sandbox.State != types.StatePaused:
	case req.room.Covers(h.Sandbox.Resources) && req.room.Node() == node:
		room = req.room
	case h.Sandbox.Interrupted: // the node's load includes it
		room = c.cluster.Nodes.Reserve(node, types.Resources{}, false)
	default: // a resume uses capacity, like a create
		room = c.cluster.Nodes.Reserve(node, h.Sandbox.Resources, true)
	}
	var resp *agentv1.ResumeResponse
	err := c.cluster.Command(ctx, &h, func(ctx context.Context) (err error) {
		resp, err = h.Agent.Resume(ctx, &agentv1.ResumeRequest{
			Id: string(id), Timeout: wire.TimeoutToWire(req.Timeout), ExtendOnly: true, Cold: req.Cold, AutoPause: req.AutoPause,
			Permitted: permitted, Interrupted: req.interrupted, AllowDamaged: req.AllowDamaged, Reservation: room.ID(),
		})
		return err
	})
	c.cluster.Nodes.UpdateLoad(node, resp.GetLoad())
	room.Release(nil)
	if errors.Is(err, errdefs.ErrNotFound) {
		return types.Sandbox{}, false, cluster.NotFound(id)
	}
	if err != nil {
		if req.interrupted { // only its reason shows the error, and the node does not report that
			_, _ = c.cluster.Refresh(ctx, h)
		}
		return types.Sandbox{}, false, fmt.Errorf("connect to sandbox %s: %w", id, err)
	}
	box, err := c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
	return box, resp.GetResumed(), err
}
