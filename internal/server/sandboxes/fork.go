package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// ForkRequest has the options of Fork.
type ForkRequest struct {
	// Count is 1 to MaxForks.
	Count int
	// Timeout of each fork, at least a second, or Never.
	Timeout time.Duration
	// Kind is what the forks get: memory by default. With files, they boot.
	Kind types.CheckpointKind
}

// MaxForks is the maximum number of forks in one call.
const MaxForks = 100

const (
	// forkPrefix starts the names of temporary fork checkpoints, so that leftovers from a crash can be recognized.
	forkPrefix = "fork-"
	// maxConcurrentForks limits the concurrent creates of one call.
	maxConcurrentForks = 32
	// departurePoll is how often displaced forks check whether their source has moved.
	departurePoll = 250 * time.Millisecond
)

// Fork is the result of one fork: a running sandbox or an error.
type Fork struct {
	Sandbox types.Sandbox
	Err     error
}

// ForkIDs returns the IDs of the forks that succeeded.
func ForkIDs(forks []Fork) []string {
	var ids []string
	for i := range forks {
		if forks[i].Err == nil {
			ids = append(ids, string(forks[i].Sandbox.ID))
		}
	}
	return ids
}

// Fork copies a running sandbox with its processes, memory, files, metadata, environment and outbound rules. The source continues to run.
// Each fork succeeds or fails independently. If the caller cancels, Fork kills the forks that it has started.
// If the source's node is drained while forks wait for room, Fork kills the others too, and starts again after the source has moved.
// Errors of the whole call: ErrInvalid, ErrNotFound, ErrConflict for a sandbox that is paused, or whose forks could start only on a cordoned node,
// ErrUnavailable.
func (c *Manager) Fork(ctx context.Context, id types.SandboxID, req ForkRequest) ([]Fork, error) {
	if req.Count < 1 || req.Count > MaxForks {
		return nil, errdefs.Invalidf("count %d: must be 1 to %d", req.Count, MaxForks)
	}
	if req.Timeout != wire.Never {
		if err := c.cluster.Limits.CheckTimeout(req.Timeout, time.Second); err != nil {
			return nil, err
		}
	}
	ctx = cluster.WithArrival(ctx)
	if err := c.abandonAttempts(ctx); err != nil {
		return nil, err
	}
	for began := time.Now(); ; {
		f := &forkSpec{began: began, timeout: req.Timeout}
		forks, err := c.forkOnce(ctx, id, req, f)
		if !errors.Is(err, errDisplaced) {
			return forks, err
		}
		if !c.awaitDeparture(ctx, f) {
			return nil, fmt.Errorf("fork sandbox %s: %w", id, ctx.Err())
		}
	}
}

// errDisplaced means that waiting forks have given way to a drain, and that the call can start again once the source has moved.
var errDisplaced = errors.New("the source's node is draining")

// awaitDeparture waits until the source has left its node, or that node's drain or the forks' wait is over. It reports false if ctx is done.
func (c *Manager) awaitDeparture(ctx context.Context, f *forkSpec) bool {
	for home := f.source.NodeID; retry.Wait(ctx, departurePoll); {
		box, _ := c.cluster.Index.Get(f.source.ID)
		if box.NodeID != home || box.State.Ended() || !c.cluster.Nodes.IsDraining(home) || time.Now().After(f.waitUntil) {
			return true
		}
	}
	return false
}

// forkOnce saves the source, completes f, and starts the forks. After an error, no fork and no checkpoint remains.
func (c *Manager) forkOnce(ctx context.Context, id types.SandboxID, req ForkRequest, f *forkSpec) ([]Fork, error) {
	h, err := c.cluster.ResolveSteady(ctx, id)
	if err != nil {
		return nil, err
	}
	if h.Sandbox.State == types.StatePaused {
		return nil, errdefs.Conflictf("sandbox %s is paused and cannot be forked: resume it first", id)
	}
	kind, err := c.saveKind(h.Sandbox.Project, h.Sandbox.Engine, req.Kind, filesOnlyFork)
	if err = cmp.Or(err, c.checkCordon(&h.Sandbox), c.checkGuestStart(&h.Sandbox)); err != nil {
		return nil, fmt.Errorf("fork sandbox %s: %w", id, err)
	}
	inject := c.injection.SpecOf(&h.Sandbox)
	if c.exceedsCeiling(&h.Sandbox) {
		return nil, errdefs.Conflictf("sandbox %s cannot be forked until its node has applied the project's outbound ceiling", id)
	}
	volumes, err := c.volumes.ReserveMounts(h.Sandbox.Volumes)
	if err != nil {
		return nil, fmt.Errorf("fork sandbox %s: %w", id, err)
	}
	defer volumes.Release(nil)
	caller := ctx
	wait, specified := c.ownWait(&h.Sandbox)
	f.source, f.waitUntil, f.waitsByDefault = &h.Sandbox, f.began.Add(wait), !specified
	ctx, cancel := context.WithTimeout(ctx, max(time.Until(f.waitUntil), 0)+h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	saved := forkPrefix + templates.NewBuildID()
	defer c.saving.begin(saved)()
	point, err := c.save(ctx, &h, &agentv1.SnapshotRequest{Id: string(id), CheckpointId: saved, Kind: kind})
	if err != nil {
		return nil, fmt.Errorf("fork sandbox %s: %w", id, err)
	}
	defer c.cluster.Nodes.Reserve(h.Sandbox.NodeID, types.Resources{}, false).Release(nil) // a drain must wait for the checkpoint
	defer c.removeForkCheckpoint(ctx, h.Sandbox.NodeID, saved)
	f.msg = forkMessage(h.Sandbox, point, req.Timeout)
	f.msg.Metadata, f.msg.OwnToken = c.withCommandText(h.Sandbox.Project, types.StampOwner(ctx, f.msg.GetMetadata())), true
	forks := c.startForks(ctx, f, &inject, req.Count)
	if err := cmp.Or(caller.Err(), c.stopError(forks), f.drainError(forks)); err != nil {
		c.killForks(context.WithoutCancel(ctx), id, forks)
		return nil, fmt.Errorf("fork sandbox %s: %w", id, err)
	}
	return forks, nil
}

// stopError returns the error of a fork that the server's stop has ended. The whole call must fail with it, because only that is repeated.
func (c *Manager) stopError(forks []Fork) error {
	for i := range forks {
		if errors.Is(forks[i].Err, errdefs.ErrUnavailable) && c.cluster.Queue.IsClosed() {
			return forks[i].Err
		}
	}
	return nil
}

// checkCordon returns ErrConflict if a source's node is cordoned, and its forks can use no other.
func (c *Manager) checkCordon(source *types.Sandbox) error {
	if len(source.Volumes) == 0 && len(c.cluster.Nodes.Schedulable()) > 0 {
		return nil
	}
	return c.cluster.Nodes.CheckSchedulable(source.NodeID)
}

// killForks kills forks whose IDs no caller will receive.
func (c *Manager) killForks(ctx context.Context, source types.SandboxID, forks []Fork) {
	for _, id := range ForkIDs(forks) {
		err := c.Kill(ctx, types.SandboxID(id))
		c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "fork abandoned by its caller", slog.String("sandbox_id", id), slog.String("source_id", string(source)),
			slog.Bool("killed", err == nil))
	}
}

// forkMessage returns the request that creates a fork from a checkpoint of box.
func forkMessage(box types.Sandbox, p *agentv1.Checkpoint, timeout time.Duration) *agentv1.CreateRequest {
	box.Metadata = maps.Clone(box.Metadata)
	delete(box.Metadata, types.KeyName) // with the name, the fork would get a share of its source's connections
	for _, key := range []string{types.KeyWorkshop, types.KeyParticipant, types.KeySeat} {
		delete(box.Metadata, key)
	}
	msg := &agentv1.CreateRequest{
		TemplateId: string(box.TemplateID), TemplateName: box.TemplateName, ImageDigest: p.GetImageDigest(),
		Resources: p.GetResources(), Metadata: box.Metadata, Timeout: wire.TimeoutToWire(timeout), Secure: box.Secure,
		AllowInternet: box.AllowInternet, CustomSize: true, CheckpointId: p.GetId(), Guest: p.GetGuest(), AutoPause: box.AutoPause,
		AutoResume: box.AutoResume, IdleTimeout: box.IdleTimeout, Ports: wire.PortsToWire(box.Ports),
		Project: string(box.Project), Volumes: wire.MountsToWire(box.Volumes), Engine: string(box.Engine), Egress: wire.EgressToWire(box.Egress),
	}
	if box.AutoPause && box.AutoPauseKind == types.CheckpointFiles {
		msg.AutoPauseKind = agentv1.CheckpointKind_CHECKPOINT_KIND_FILES
	}
	return msg
}

// forkSpec is what the forks of one call share.
type forkSpec struct {
	source           *types.Sandbox
	msg              *agentv1.CreateRequest
	began, waitUntil time.Time
	timeout          time.Duration
	// waitsByDefault means that the source has no create-wait. See defaultWait.
	waitsByDefault bool
	// drained is set once a drain has ended the wait of a fork.
	drained atomic.Bool
}

// drainError returns errDisplaced if a fork was refused because a drain has ended its wait. A source with volumes may never move.
func (f *forkSpec) drainError(forks []Fork) error {
	for i := range forks {
		if isRefusal(forks[i].Err) && f.drained.Load() && len(f.source.Volumes) == 0 {
			return errDisplaced
		}
	}
	return nil
}

// startForks starts no further fork once ctx is canceled. It waits for those in flight until ctx's deadline, so that their IDs are known.
func (c *Manager) startForks(ctx context.Context, f *forkSpec, inject *injection.Spec, count int) []Fork {
	deadline, _ := ctx.Deadline()
	caller := ctx
	ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
	defer cancel()
	out, ended := make([]Fork, count), make(chan struct{})
	var keepers sync.WaitGroup
	defer keepers.Wait()
	defer close(ended)
	var g errgroup.Group
	g.SetLimit(maxConcurrentForks)
	for i := range out {
		g.Go(func() error {
			if out[i].Err = caller.Err(); out[i].Err != nil {
				return nil //nolint:nilerr // each fork has its own result
			}
			box, err := c.forkInTurn(caller, f, func(held *room) (types.Sandbox, error) {
				return c.withQuota(ctx, &createSpec{quota: createQuota(f.msg), room: held}, func() (types.Sandbox, error) { return c.startFork(ctx, f.source, f.msg, held) })
			})
			if err == nil {
				err = c.bind(ctx, &box, f.msg, inject)
			}
			if err != nil { // the call as a whole succeeds, so no caller logs this
				c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "fork failed", slog.String("sandbox_id", string(f.source.ID)), cluster.NodeAttr(f.source.NodeID), cluster.ErrAttr(err))
			}
			if out[i] = (Fork{Sandbox: box, Err: err}); err == nil && f.timeout != wire.Never {
				keepers.Go(func() { c.keepFork(context.WithoutCancel(ctx), &out[i], f.timeout, ended) })
			}
			return nil
		})
	}
	_ = g.Wait() // each has its own error
	return out
}

// keepFork restarts a fork's timeout until the call has ended, because the caller cannot use the fork while others wait for room.
func (c *Manager) keepFork(ctx context.Context, fork *Fork, timeout time.Duration, ended <-chan struct{}) {
	for last := false; !last; {
		since := time.Now()
		select {
		case <-time.After(timeout / 2):
		case <-ended:
			if last = true; time.Since(since) <= max(timeout/10, time.Second) {
				return
			}
		}
		if box, err := c.Extend(ctx, fork.Sandbox.ID, timeout); err == nil { // otherwise it has been paused or killed, or its node is away
			fork.Sandbox.EndAt = box.EndAt
		}
	}
}

// forkInTurn calls attempt, in turn with the creates if the fork may wait. A drain of the source's node ends the wait, because it would have
// to wait for the fork's checkpoint.
func (c *Manager) forkInTurn(ctx context.Context, f *forkSpec, attempt func(*room) (types.Sandbox, error)) (types.Sandbox, error) {
	wait, home := time.Until(f.waitUntil), f.source.NodeID
	if wait <= 0 || f.waitsByDefault {
		box, err := attempt(c.newRoom())
		if wait = time.Until(f.waitUntil); wait <= 0 || !lacksCapacity(err) {
			return box, err
		}
	}
	ask, err := c.forkRequest(ctx, f.source, f.msg)
	if err != nil || len(f.source.Volumes) > 0 {
		ask.Resources, ask.Only = f.source.Resources, home
	}
	t := turn{rank: waitqueue.Create, wait: wait, quota: createQuota(f.msg), nodes: &ask}
	t.moot = func() bool {
		if c.cluster.Nodes.IsDraining(home) {
			f.drained.Store(true)
		}
		return f.drained.Load()
	}
	t.take = func(into *cluster.Reservation, held waitqueue.Held) waitqueue.Result {
		if ask.Only == "" && c.cluster.Nodes.CheckSchedulable(home) != nil {
			return takeAnywhere(ask, into, held)
		}
		return takeNear(home, &ask, into, held)
	}
	return c.inTurn(ctx, &t, attempt)
}

// forkRequest returns what a fork needs from a node other than its source's.
func (c *Manager) forkRequest(ctx context.Context, source *types.Sandbox, msg *agentv1.CreateRequest) (scheduler.Request, error) {
	ask, err := c.Requirements(ctx, source, true)
	ask.Image, ask.Except, ask.MadeOn = msg.GetCheckpointId(), map[types.NodeID]bool{source.NodeID: true}, withFeatures(ask.MadeOn, msg)
	return ask, err
}

// startFork is tryFork with a wait for the restart of a node that it needs.
func (c *Manager) startFork(ctx context.Context, source *types.Sandbox, msg *agentv1.CreateRequest, held *room) (types.Sandbox, error) {
	needs := scheduler.Request{Project: source.Project, Resources: source.Resources, Image: msg.GetCheckpointId(), Only: source.NodeID}
	for {
		began := time.Now()
		if box, err := c.tryFork(ctx, source, msg, held); !c.cluster.AwaitRestartFor(ctx, needs, began, err) {
			return box, err
		}
	}
}

// tryFork starts a fork on the node of its source or, if that is full or cordoned, on another. The source's volumes tie it to the node.
func (c *Manager) tryFork(ctx context.Context, source *types.Sandbox, msg *agentv1.CreateRequest, held *room) (box types.Sandbox, refusal error) {
	defer held.release()
	tied := len(source.Volumes) > 0
	refusal = c.cluster.Nodes.CheckSchedulable(source.NodeID)
	if held.node.Node() == "" && (refusal == nil || tied) { // a cordon does not end a fork in progress
		held.node = c.cluster.Nodes.Reserve(source.NodeID, source.Resources, true)
	}
	if held.node.Node() == source.NodeID {
		if box, refusal = c.cluster.CreateAt(ctx, held.node, msg); !lacksCapacity(refusal) || tied {
			return box, refusal
		}
	}
	refusal = cmp.Or(refusal, errdefs.Exhaustedf("no node can accept a fork of sandbox %s now", source.ID))
	ask, err := c.forkRequest(ctx, source, msg)
	if err != nil {
		return box, refusal
	}
	d := held.node.Place(ask)
	if len(d.Candidates) == 0 {
		return box, refusal
	}
	if box, err = c.dispatch(ctx, d.Candidates, &createSpec{request: ask, msg: msg, room: held}); lacksCapacity(err) {
		err = refusal
	}
	return box, err
}

// removeForkCheckpoint deletes the checkpoint of a fork from the source's node, and from those that have fetched it.
func (c *Manager) removeForkCheckpoint(ctx context.Context, source types.NodeID, checkpoint string) {
	others := slices.DeleteFunc(c.cluster.Nodes.Holders(checkpoint), func(node types.NodeID) bool { return node == source })
	for _, node := range append(others, source) {
		if agent, err := c.cluster.Agent(node); err == nil { // otherwise a sweep deletes it
			c.removeCheckpoint(ctx, cluster.Handle{Sandbox: types.Sandbox{NodeID: node}, Agent: agent}, checkpoint)
		}
	}
}
