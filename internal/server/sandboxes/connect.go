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
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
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
	// capacity is what the queue has reserved, if anything.
	capacity *cluster.Reservation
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
	if err := c.checkTimeout(req.Timeout, 0); err != nil {
		return cluster.Handle{}, err
	}
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil || h.Sandbox.State == types.StateRunning {
		return h, err
	}
	return h, c.checkTimeout(req.Timeout, time.Second)
}

// maxResumeMoves limits the moves of one resume. Other requests can fill the target during a move.
const maxResumeMoves = 8

// resume resumes a sandbox, and waits for capacity if it may.
func (c *Manager) resume(ctx context.Context, h cluster.Handle, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	if req.interrupted { // its caller retries
		return c.resumeNow(ctx, h, req)
	}
	box, err = c.admitResume(ctx, h, admission.Resume{Moves: true}, func(h cluster.Handle, t *admission.Ticket) (types.Sandbox, error) {
		req.capacity = t.Capacity
		box, resumed, err = c.resumeNow(ctx, h, req)
		return box, err
	})
	return box, resumed, err
}

// admitResume is AdmitResume for the sandbox of h. It resolves the sandbox again after a wait.
func (c *Manager) admitResume(ctx context.Context, h cluster.Handle, r admission.Resume, attempt func(cluster.Handle, *admission.Ticket) (types.Sandbox, error)) (types.Sandbox, error) {
	r.Sandbox = &h.Sandbox
	return c.admission.AdmitResume(ctx, r, func(t *admission.Ticket) (types.Sandbox, error) {
		if !t.Queued {
			return attempt(h, t)
		}
		current, err := c.cluster.Resolve(ctx, h.Sandbox.ID)
		if err != nil {
			return types.Sandbox{}, err
		}
		return attempt(current, t)
	})
}

// resumeNow resumes a sandbox where it has capacity. Without a reservation, that is its node or, if that is full, another.
func (c *Manager) resumeNow(ctx context.Context, h cluster.Handle, req ConnectRequest) (box types.Sandbox, resumed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	if err := c.checkDamage(&h.Sandbox); err != nil && !req.AllowDamaged {
		return types.Sandbox{}, false, err
	}
	if req.capacity.Covers(h.Sandbox.Resources) && req.capacity.Node() != h.Sandbox.NodeID {
		if err := c.Mover.MoveForResume(ctx, h.Sandbox.ID, h.Sandbox.NodeID, req.capacity); err != nil {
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
		automatic := req.interrupted || h.Sandbox.AwaitsMemory() // these are retried until the node has capacity
		if !admission.LacksCapacity(err) || automatic || moves == maxResumeMoves || c.Mover.MoveForResume(ctx, h.Sandbox.ID, h.Sandbox.NodeID, nil) != nil {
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
	release, err := c.cluster.LockForResume(ctx, h)
	if err != nil {
		return types.Sandbox{}, false, err
	}
	defer release()
	if err := c.checkGuestStart(&h.Sandbox); err != nil && h.Sandbox.State == types.StatePaused {
		return types.Sandbox{}, false, err
	}
	if err := c.prepareNewGuest(ctx, h); err != nil {
		return types.Sandbox{}, false, err
	}
	box, err = c.admission.WithQuota(ctx, &h.Sandbox, h.Sandbox.Resources, func() (types.Sandbox, error) {
		var now types.Sandbox
		now, resumed, err = c.resumeLocked(ctx, *h, req)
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
	return c.Mover.MoveForResume(ctx, box.ID, box.NodeID, nil)
}

// leaveFullDisk moves a paused sandbox off a node that lacks disk space. After a failure, enough time remains to resume it on that node.
func (c *Manager) leaveFullDisk(ctx context.Context, box *types.Sandbox) {
	if box.State != types.StatePaused || c.cluster.Nodes.DiskPressure(box.NodeID) == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline/2)
	defer cancel()
	if err := c.Mover.MoveForResume(ctx, box.ID, box.NodeID, nil); err != nil {
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox resumes on a full disk", slog.String("sandbox_id", string(box.ID)), cluster.ErrAttr(err))
	}
}

// resumeLocked sends the resume to the node. The caller holds the sandbox's lock.
func (c *Manager) resumeLocked(ctx context.Context, h cluster.Handle, req ConnectRequest) (types.Sandbox, bool, error) {
	id, node := h.Sandbox.ID, h.Sandbox.NodeID
	defer c.cluster.MarkTransient(h, types.StatePaused, types.StateResuming)()
	capacity := c.cluster.Nodes.NewReservation()
	switch {
	case h.Sandbox.State != types.StatePaused:
	case req.capacity.Covers(h.Sandbox.Resources) && req.capacity.Node() == node:
		capacity = req.capacity
	case h.Sandbox.Interrupted: // the node's load includes it
		capacity = c.cluster.Nodes.Reserve(node, types.Resources{}, false)
	default: // a resume uses capacity, like a create
		capacity = c.cluster.Nodes.Reserve(node, h.Sandbox.Resources, true)
	}
	resp, err := cluster.Command(ctx, c.cluster, &h, cluster.AgentClient.Resume, &agentv1.ResumeRequest{
		Id: string(id), Timeout: wire.TimeoutToWire(req.Timeout), ExtendOnly: true, Cold: req.Cold, AutoPause: req.AutoPause,
		Permitted: true, Interrupted: req.interrupted, AllowDamaged: req.AllowDamaged, Reservation: capacity.ID(),
	})
	c.cluster.Nodes.UpdateLoad(node, resp.GetLoad())
	capacity.Release(nil)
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
