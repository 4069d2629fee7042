package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates"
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
	if err := c.checkTimeout(req.Timeout, time.Second); err != nil {
		return nil, err
	}
	ctx = cluster.WithArrival(ctx)
	if err := c.abandonAttempts(ctx); err != nil {
		return nil, err
	}
	for began := time.Now(); ; {
		f := &forkSpec{Forks: admission.Forks{Began: began}, timeout: req.Timeout}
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
	for home := f.Source.NodeID; retry.Wait(ctx, departurePoll); {
		box, _ := c.cluster.Index.Get(f.Source.ID)
		if box.NodeID != home || box.State.Ended() || !c.cluster.Nodes.IsDraining(home) || f.Remaining() == 0 {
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
	f.Source, f.Wait = &h.Sandbox, c.admission.WaitOfSandbox(&h.Sandbox)
	ctx, cancel := context.WithTimeout(ctx, f.Remaining()+h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	saved := forkPrefix + templates.NewBuildID()
	defer c.Checkpoints.protect(saved)()
	point, err := c.save(ctx, &h, &agentv1.SnapshotRequest{Id: string(id), CheckpointId: saved, Kind: kind})
	if err != nil {
		return nil, fmt.Errorf("fork sandbox %s: %w", id, err)
	}
	defer c.cluster.Nodes.Reserve(h.Sandbox.NodeID, types.Resources{}, false).Release(nil) // a drain must wait for the checkpoint
	defer c.Checkpoints.discardAll(ctx, h.Sandbox.NodeID, saved)
	f.msg = forkMessage(h.Sandbox, point, req.Timeout)
	c.stamp(ctx, f.msg)
	f.Quota, f.Needs = createQuota(f.msg, ""), func(ctx context.Context) (scheduler.Request, error) { return c.forkNeeds(ctx, f) }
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
		Project: string(box.Project), Volumes: wire.MountsToWire(box.Volumes), Engine: string(box.Engine), Egress: wire.EgressToWire(box.Egress), OwnToken: true,
	}
	if box.AutoPause && box.AutoPauseKind == types.CheckpointFiles {
		msg.AutoPauseKind = agentv1.CheckpointKind_CHECKPOINT_KIND_FILES
	}
	return msg
}

// forkSpec is what the forks of one call share.
type forkSpec struct {
	admission.Forks
	msg     *agentv1.CreateRequest
	timeout time.Duration
}

// drainError returns errDisplaced if a fork was refused because a drain has ended its wait. A source with volumes may never move.
func (f *forkSpec) drainError(forks []Fork) error {
	for i := range forks {
		if admission.IsRefusal(forks[i].Err) && f.Drained.Load() && len(f.Source.Volumes) == 0 {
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
			box, err := c.admission.AdmitFork(caller, &f.Forks, func(t *admission.Ticket) (types.Sandbox, error) { return c.startFork(ctx, f, t) })
			if err == nil {
				err = c.bind(ctx, &box, f.msg, inject)
			}
			if err != nil { // the call as a whole succeeds, so no caller logs this
				c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "fork failed", slog.String("sandbox_id", string(f.Source.ID)), cluster.NodeAttr(f.Source.NodeID), cluster.ErrAttr(err))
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

// forkNeeds returns what a fork needs from a node other than its source's.
func (c *Manager) forkNeeds(ctx context.Context, f *forkSpec) (scheduler.Request, error) {
	needs, err := c.admission.MoveNeeds(ctx, f.Source, true)
	needs.Image, needs.Except, needs.MadeOn = f.msg.GetCheckpointId(), map[types.NodeID]bool{f.Source.NodeID: true}, withFeatures(needs.MadeOn, f.msg)
	return needs, err
}

// startFork takes the quota and dispatches a fork. It repeats that after the restart of the source's node.
func (c *Manager) startFork(ctx context.Context, f *forkSpec, t *admission.Ticket) (types.Sandbox, error) {
	if err := t.TakeQuota(ctx, f.Quota); err != nil {
		return types.Sandbox{}, err
	}
	needs := scheduler.Request{Project: f.Source.Project, Resources: f.Source.Resources, Image: f.msg.GetCheckpointId(), Only: f.Source.NodeID}
	for {
		began := time.Now()
		box, err := c.dispatchFork(ctx, f, t)
		if t.Capacity.Release(nil); !c.cluster.AwaitRestartFor(ctx, needs, began, err) {
			t.Finish(box.ID, err)
			return box, err
		}
	}
}

// dispatchFork starts a fork on the node of its source or, if that is full or cordoned, on another. The source's volumes tie it to the node.
func (c *Manager) dispatchFork(ctx context.Context, f *forkSpec, t *admission.Ticket) (box types.Sandbox, refusal error) {
	home, tied := f.Source.NodeID, len(f.Source.Volumes) > 0
	refusal = c.cluster.Nodes.CheckSchedulable(home)
	if t.Capacity.Node() == "" && (refusal == nil || tied) { // a cordon does not end a fork in progress
		t.Force(home, f.Source.Resources)
	}
	if t.Capacity.Node() == home {
		if box, refusal = c.cluster.CreateAt(ctx, t.Capacity, f.msg); !admission.LacksCapacity(refusal) || tied {
			return box, refusal
		}
	}
	refusal = cmp.Or(refusal, errdefs.Exhaustedf("no node can accept a fork of sandbox %s now", f.Source.ID))
	needs, err := c.forkNeeds(ctx, f)
	if err != nil {
		return box, refusal
	}
	d := t.Capacity.Place(needs)
	if len(d.Candidates) == 0 {
		return box, refusal
	}
	if box, err = c.dispatch(ctx, &createSpec{needs: needs, msg: f.msg}, t, d.Candidates); admission.LacksCapacity(err) {
		err = refusal
	}
	return box, err
}
