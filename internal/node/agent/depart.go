package agent

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/artifacts"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

const (
	// moveDeadline is the default time after which the node reminds the server of an unfinished move.
	moveDeadline = 5 * time.Minute
	// maxGrace limits how long a departing sandbox waits for its connections to close.
	maxGrace = 10 * time.Minute
)

// During a move, a sandbox is migrating on both nodes. The server decides which copy wins, and stores that decision so that it survives the
// loss of a node. It sends Arrive or Return to the winner and Forget to the other node. A restarted node keeps its copy and waits for the
// decision.

// Depart starts moving a sandbox away from this node.
func (a *Agent) Depart(ctx context.Context, req *agentv1.DepartRequest) (*agentv1.DepartResponse, error) {
	a.syncClock(ctx)
	in, err := a.mover.movable(req.GetId())
	if err != nil {
		return nil, err
	}
	grace, err := fromWireWait(req.GetGrace(), 0, maxGrace)
	if err != nil {
		return nil, err
	}
	deadline, err := fromWireWait(req.GetDeadline(), moveDeadline, 24*time.Hour)
	if err != nil {
		return nil, err
	}
	w := departSpec{grace: grace, deadline: deadline}
	for _, heir := range req.GetHeirs() {
		w.targets = append(w.targets, types.NodeID(heir))
	}
	if err := a.mover.depart(ctx, in, w); err != nil {
		a.log.WarnContext(ctx, "sandbox departure failed", slog.String("op", "depart"), slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		return nil, err
	}
	p, err := a.moveManifestOf(in.record())
	if err != nil {
		return nil, err
	}
	return &agentv1.DepartResponse{Parcel: p, Load: a.Load()}, nil
}

// mover sends sandboxes to other nodes and receives sandboxes from them.
type mover struct {
	*registry
	artifacts *artifacts.Tracker
	guests    *guests
	pools     *pools
	saver     *saver
	memberOf  func(context.Context) (types.Member, bool) // identifies the node that requests a guest
}

// departSpec holds the options of a Depart.
type departSpec struct {
	grace, deadline time.Duration
	targets         []types.NodeID
}

// fromWireWait returns a wait time, or the default if none is set.
func fromWireWait(d *durationpb.Duration, or, limit time.Duration) (time.Duration, error) {
	if d == nil {
		return or, nil
	}
	if err := d.CheckValid(); err != nil {
		return 0, errdefs.Invalidf("wait: %v", err)
	}
	if t := d.AsDuration(); t >= 0 && t <= limit {
		return t, nil
	}
	return 0, errdefs.Invalidf("wait of %v: expected 0 to %v", d.AsDuration(), limit)
}

// movable returns the sandbox with the ID, or an error that explains why it cannot move.
func (mv *mover) movable(text string) (*instance, error) {
	if in, ok := mv.get(types.SandboxID(text)); ok {
		switch r := in.record(); {
		case r.BuildID != "":
			return nil, errdefs.Conflictf("sandbox %s belongs to build %s and cannot move: wait for the build to finish, or cancel it", in.id, r.BuildID)
		case r.State == types.StateCreating && !r.Warm:
			return nil, errdefs.Conflictf("sandbox %s is being created: try again in a moment", in.id)
		}
	}
	return mv.visible(text)
}

func (mv *mover) depart(ctx context.Context, in *instance, w departSpec) error {
	if err := in.lock(ctx, opMove); err != nil {
		return err
	}
	defer mv.release(in)
	switch r := in.record(); {
	case r.State == types.StateMigrating && !r.Received:
		return mv.putTargets(ctx, in, w.targets) // repeated request
	case r.State == types.StatePaused:
		return mv.departPaused(ctx, in, w)
	case r.State != types.StateRunning || !in.alive():
		return in.stateError(&r)
	case r.CheckLiveMove() != nil:
		return errdefs.Unsupportedf("%v", r.CheckLiveMove())
	case !slices.Contains(mv.guests.engine.Caps().Capabilities, "save_memory"):
		return errdefs.Unsupportedf("sandbox %s cannot move while it runs: engine %s cannot save memory", in.id, mv.guests.engine.Caps().Name)
	}
	if err := in.drainConns(ctx, w.grace); err != nil {
		return err
	}
	return mv.departRunning(ctx, in, w)
}

// departPaused marks a paused sandbox as migrating.
//
// Preconditions: the caller holds in.op.
func (mv *mover) departPaused(ctx context.Context, in *instance, w departSpec) error {
	if err := mv.saver.cleanUpGuest(ctx, in); err != nil {
		return err
	}
	m, err := mv.saves.Get(in.record().Checkpoint)
	if err != nil {
		return asUnavailable(err)
	}
	return mv.putDeparted(ctx, in, &m, w)
}

// departRunning marks a running sandbox as migrating. Its guest keeps running, without connections, until the target node starts to fetch
// it.
//
// Preconditions: the caller holds in.op.
func (mv *mover) departRunning(ctx context.Context, in *instance, w departSpec) error {
	in.closeConns()
	err := mv.putDeparted(context.WithoutCancel(ctx), in, nil, w)
	if err != nil {
		in.reopen()
		return fmt.Errorf("move sandbox %s: %w", in.id, err)
	}
	mv.log.InfoContext(ctx, "sandbox departed", slog.String("op", "depart"), slog.String("sandbox_id", string(in.id)))
	return nil
}

// putDeparted records a sandbox as migrating: as a checkpoint, or live if m is nil.
func (mv *mover) putDeparted(ctx context.Context, in *instance, m *checkpoint.Manifest, w departSpec) error {
	r := in.record()
	if r.WasRunning, r.Targets = m == nil, w.targets; r.WasRunning {
		r.Cause = types.CauseMove
	} else {
		r.Checkpoint, r.PausedKind, r.PausedBytes = m.ID, m.Kind, m.Bytes
	}
	return mv.apply(ctx, in, r, transition{to: types.StateMigrating, within: max(w.deadline, 1), event: "departed", line: "sandbox is moving to another node"})
}

// putTargets replaces the list of nodes that may fetch the guest of a departed sandbox.
//
// Preconditions: the caller holds in.op.
func (mv *mover) putTargets(ctx context.Context, in *instance, targets []types.NodeID) error {
	r := in.record()
	if slices.Equal(r.Targets, targets) {
		return nil
	}
	r.Targets = targets
	return mv.put(ctx, in, r)
}

// drainConns rejects new connections to a sandbox and waits up to grace for the open ones to close. If the sandbox stops or ctx is done, it
// returns an error and accepts connections again.
//
// Preconditions: the caller holds in.op.
func (in *instance) drainConns(ctx context.Context, grace time.Duration) error {
	in.setOperation(opDrain)
	ctx, done := in.interruptible(ctx)
	defer done()
	timer := time.NewTimer(grace)
	defer timer.Stop()
	for in.connected() {
		select {
		case <-in.connClosed:
		case <-timer.C:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for the connections of sandbox %s: %w", in.id, context.Cause(ctx))
		}
	}
	return nil
}

// connected reports whether the sandbox has open connections.
func (in *instance) connected() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.conns) > 0
}
