package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Wake resumes a paused sandbox that has auto-resume enabled, with its WakeTimeout, and returns its route. It waits for a pause, resume or
// move in progress. Concurrent calls share one resume, which continues even if they are canceled. Errors: ErrNotFound, ErrConflict if
// auto-resume is disabled or the node rejects the resume, ErrExhausted, ErrUnavailable.
func (c *Manager) Wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	route, _, err := c.wakes.Do(ctx, id, func(ctx context.Context) (types.Route, error) { return c.wake(ctx, id) })
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("wake sandbox %s: %w", id, err)
	}
	return route, err
}

// StartWake starts a Wake and does not wait for it. A failure is logged.
func (c *Manager) StartWake(ctx context.Context, id types.SandboxID) {
	detached, leave := context.WithCancel(ctx)
	leave()
	_, _, _ = c.wakes.Do(detached, id, func(ctx context.Context) (types.Route, error) {
		route, err := c.wake(ctx, id)
		if err != nil {
			c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox not resumed for its node", slog.String("sandbox_id", string(id)), cluster.ErrAttr(err))
		}
		return route, err
	})
}

// wake does the work of Wake.
func (c *Manager) wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline)
	defer cancel()
	if types.VMID(id).Valid() {
		box, err := c.runningVM(ctx, id)
		return c.routing.RouteOf(box), err
	}
	for ctx.Err() == nil {
		box, err := c.cluster.Live(ctx, id)
		if err != nil {
			return types.Route{}, err
		}
		if route, done, err := c.tryWake(ctx, box); done {
			return route, err
		}
	}
	return types.Route{}, ctx.Err()
}

// tryWake resumes a paused or pausing sandbox, and waits for a change in other transient states. If done is false, the caller must retry.
func (c *Manager) tryWake(ctx context.Context, box types.Sandbox) (route types.Route, done bool, err error) {
	switch box.State { //nolint:exhaustive // Live has rejected the ended states
	case types.StateRunning:
		return c.routing.RouteOf(box), true, nil
	case types.StatePaused, types.StatePausing:
	case types.StateStopping, types.StateStopped:
		return types.Route{}, true, errdefs.NotFoundf("sandbox %s is %s", box.ID, box.State)
	default:
		_, err := c.routing.Await(ctx, box.ID, box.Route())
		return types.Route{}, err != nil, err
	}
	if !box.Route().AutoResume && !box.AwaitsMemory() {
		if box.Outlook() == types.OutlookInterrupted {
			_, err := c.routing.Await(ctx, box.ID, box.Route())
			if ctx.Err() != nil {
				err = cluster.StillInterrupted(&box)
			}
			return types.Route{}, err != nil, err
		}
		return types.Route{}, true, errdefs.Conflictf("sandbox %s is %s and cannot be resumed by a request: connect to it to resume it, with the SDK or `cloister sandbox resume`", box.ID, box.State)
	}
	h, err := c.cluster.Resolve(ctx, box.ID)
	if err != nil {
		return types.Route{}, true, err
	}
	woken, _, err := c.resume(ctx, h, ConnectRequest{Timeout: ownTimeout(&h.Sandbox), interrupted: box.AwaitsMemory()})
	if errors.Is(err, errdefs.ErrConflict) { // a move may have started before the resume
		now, ok := c.cluster.Index.Get(box.ID)
		rejected := now.NodeID == box.NodeID && (now.State == types.StatePaused || now.State == types.StateResuming)
		if route := now.Route(); ok && !rejected && route.Differs(box.Route()) {
			return types.Route{}, false, nil
		}
	}
	return c.routing.RouteOf(woken), true, err
}
