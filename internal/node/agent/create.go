package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/artifacts"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Create admits, starts and returns a running sandbox.
func (a *Agent) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	startedAt := time.Now()
	a.syncClock(ctx)
	o, err := fromWireCreate(req)
	if err == nil {
		err = a.checkSandbox(o.project, o.engine)
	}
	if err != nil {
		a.metrics.created("", err, startedAt)
		return nil, err
	}
	if a.guests.secret.Load() == nil {
		err := errdefs.Unavailablef("node %s is not registered with a server yet: try again in a moment", a.node)
		a.metrics.created("", err, startedAt)
		return nil, err
	}
	timeout := a.cfg.CreateTimeout
	if req.GetCheckpointId() != "" {
		timeout = wire.ResourcesFromWire(req.GetResources()).SaveTimeout(timeout)
	}
	if deadline, ok := ctx.Deadline(); ok && !o.sources.None() { // the server has allowed for the size of the image
		timeout = max(timeout, time.Until(deadline))
	}
	ctx, cancel := context.WithTimeout(journal.WithReservation(ctx, req.GetReservation()), timeout)
	defer cancel()
	ctx, done := a.creator.cancelable(ctx, req.GetReservation())
	defer done()
	a.artifacts.Holds.Hold(o.pool.Digest) // until the sandbox's record refers to the image
	in, path, err := a.creator.createOnce(ctx, o)
	a.artifacts.Holds.Release(o.pool.Digest)
	if errors.Is(err, syscall.ENOSPC) && !pressure.IsRejected(err) {
		err = errdefs.Unavailablef("the disk of node %s is full: the node recovers automatically once space is freed (%v)", a.node, err)
	}
	if err != nil && errors.Is(context.Cause(ctx), errCreateCanceled) {
		err = errCreateCanceled
	}
	a.metrics.created(path, err, startedAt)
	if err != nil {
		a.wakeReconciler() // the image may have lost its last user
		a.relistIfRejected(ctx, o.pool)
		a.log.WarnContext(ctx, "sandbox not created", slog.String("op", "create"), slog.String("template_id", string(o.template)),
			slog.Duration("after", time.Since(startedAt)), slog.Any("err", err))
		return nil, err
	}
	a.images.MarkUsed(o.pool.Digest)
	r := in.record()
	a.log.InfoContext(ctx, "sandbox created", slog.String("op", "create"), slog.String("sandbox_id", string(in.id)),
		slog.String("path", path), slog.Duration("after", time.Since(startedAt)))
	return &agentv1.CreateResponse{Sandbox: wire.SandboxToWire(&r.Sandbox), Load: a.Load()}, nil
}

// The paths by which a create obtains its sandbox.
const (
	pathWarm    = "warm"
	pathCold    = "cold"
	pathEarlier = "earlier" // an idempotency key was used before
)

// flight is the create for one idempotency key, in flight or finished.
type flight struct {
	done chan struct{} // closed when in and err are final; registry.mu guards them until then
	in   *instance
	err  error
}

// creator creates sandboxes on request.
type creator struct {
	*registry
	artifacts *artifacts.Tracker
	guests    *guests
	pools     *pools
	cancels   sync.Map // the creates in flight: reservation to context.CancelCauseFunc
}

// createOnce creates a sandbox. If the idempotency key was used before, it returns the sandbox of that create.
func (cr *creator) createOnce(ctx context.Context, o *createSpec) (*instance, string, error) {
	claimed, release := cr.disk.WithClaim(ctx, o.project)
	o.sources.Project = o.project.String()
	err := cr.artifacts.FetchMissing(claimed, o.template, o.pool.Digest, o.pool.Checkpoint, o.sources)
	release()
	if err != nil {
		return nil, "", err
	}
	if o.from, err = cr.sourceOf(o.pool); err != nil {
		return nil, "", err
	}
	if o.key == "" {
		return cr.create(ctx, o)
	}
	for {
		f, mine := cr.join(o.key)
		if mine {
			in, path, err := cr.create(ctx, o)
			cr.mu.Lock()
			f.in, f.err = in, err
			if err != nil {
				delete(cr.byKey, o.key)
			}
			cr.mu.Unlock()
			close(f.done)
			return in, path, err
		}
		select {
		case <-f.done:
		case <-ctx.Done():
			return nil, pathEarlier, ctx.Err()
		}
		if f.err != nil {
			continue // that create failed, perhaps because its caller canceled
		}
		if r := f.in.record(); r.State.Ended() || r.State == types.StateStopping {
			return nil, pathEarlier, errdefs.Conflictf("sandbox %s, which was created with this idempotency key, has stopped: %s", r.ID, stopReason(&r))
		}
		return f.in, pathEarlier, nil
	}
}

// join returns the create for a key, and whether the caller must perform it.
func (cr *creator) join(key string) (f *flight, mine bool) {
	cr.mu.Lock()
	defer cr.mu.Unlock()
	if f := cr.byKey[key]; f != nil {
		return f, false
	}
	f = &flight{done: make(chan struct{})}
	cr.byKey[key] = f
	return f, true
}

// create takes a warm sandbox if there is one, and otherwise starts a new one.
func (cr *creator) create(ctx context.Context, o *createSpec) (*instance, string, error) {
	if err := errors.Join(cr.checkNotEvacuating(), cr.checkNewFrom(ctx, o.pool.Digest), cr.guests.canMount(ctx, o.volumes), cr.address(o)); err != nil {
		return nil, "", err
	}
	if err := cr.checkSource(ctx, o.pool.Checkpoint, claimCheckAge); err != nil {
		return nil, "", err
	}
	usesWarm := cr.canUseWarm(o)
	if usesWarm {
		cr.pools.demand(o)
	}
	for usesWarm && ctx.Err() == nil {
		in := cr.pools.Take(o.pool)
		if in == nil {
			break
		}
		err := cr.assign(ctx, in, o)
		if err == nil {
			cr.release(in)
			return in, pathWarm, nil
		}
		cr.log.WarnContext(ctx, "warm sandbox not usable", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		cr.guests.abandon(ctx, in)
		if errors.Is(err, errdefs.ErrInvalid) {
			return nil, pathWarm, plainMountError(err)
		}
		usesWarm = !errors.Is(err, errdefs.ErrUnsupported) // the pool's other sandboxes would fail too
	}
	in, err := cr.coldStart(ctx, o)
	return in, pathCold, plainMountError(err)
}

// assign gives a warm sandbox to a request. The sandbox is reported only after the guest agent has its settings. If the process exits
// before that, recovery cleans it up, because its record is no longer warm.
//
// Preconditions: the caller holds in.op, and the instance is in no pool.
func (cr *creator) assign(ctx context.Context, in *instance, o *createSpec) error {
	if !in.alive() {
		return errdefs.Unavailablef("sandbox %s has stopped", in.id)
	}
	r := in.record()
	if err := cr.checkWarmImage(ctx, &r); err != nil {
		return err
	}
	o.fill(&r)
	r.Warm, r.Network.Aliased = false, cr.guests.aliases(&r)
	if err := cr.put(ctx, in, r); err != nil {
		return err
	}
	ctx, done := in.interruptible(ctx)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, cr.cfg.InitTimeout)
	defer cancel()
	defer cr.guests.cpu.Prioritize(in.id, engine.GuestRunning)()
	cr.guests.assignCPU(&r)
	if err := cr.guests.aliasWarm(ctx, in, &r); err != nil {
		return err
	}
	side, sideCtx := errgroup.WithContext(ctx) // initializing the guest agent depends on neither the network policy nor the volumes
	side.Go(func() error { return cr.guests.network.SetPolicy(ctx, in.id, policyOf(&r)) })
	side.Go(func() error { return cr.guests.mountVolumes(sideCtx, in) })
	side.Go(func() error { return cr.guests.initGuest(sideCtx, in, in.takeGuest()) })
	if err := side.Wait(); err != nil {
		return err
	}
	if o.pool.Settings == "" {
		if err := cr.guests.runStartup(ctx, in); err != nil {
			return err
		}
	}
	return cr.started(ctx, in, o, "claimed from the warm pool")
}

// coldStart creates a sandbox without the warm pool.
func (cr *creator) coldStart(ctx context.Context, o *createSpec) (*instance, error) {
	r := cr.pools.newRecord(o.pool, &o.from)
	o.fill(&r)
	release, err := cr.admitRestore(restoreSpec{Request: pressure.Request{Operation: pressure.Restore, Project: o.project}, checkpoint: o.pool.Checkpoint})
	defer release()
	if err != nil {
		return nil, err
	}
	in, err := cr.pools.admit(ctx, &r)
	if err != nil {
		return nil, err
	}
	if err := cr.start(ctx, in, o); err != nil {
		cr.guests.abandon(ctx, in)
		return nil, err
	}
	cr.release(in)
	return in, nil
}

// start brings an admitted sandbox to the running state.
//
// Preconditions: the caller holds in.op.
func (cr *creator) start(ctx context.Context, in *instance, o *createSpec) error {
	if err := cr.guests.startAndInit(ctx, in, false); err != nil {
		return err
	}
	return cr.started(ctx, in, o, "started")
}

// started publishes the sandbox. From here on, its loss is always reported.
func (cr *creator) started(ctx context.Context, in *instance, o *createSpec, how string) error {
	cr.guests.adoptVolumes(ctx, in)
	if !in.alive() {
		return in.orCrash(errdefs.Unavailablef("sandbox %s exited during startup", in.id))
	}
	if err := cr.checkNotEvacuating(); err != nil { // the evacuation may not have seen this sandbox
		return err
	}
	r := in.record()
	r.StartedAt, r.EndAt = now(), time.Time{}
	in.restartPoints(r.StartedAt)
	in.startMeter(time.Since(o.arrivedAt))
	created := journal.Change{Type: "created", Time: r.StartedAt, Sandbox: r.Sandbox}
	if o.timeout > 0 {
		r.EndAt = r.StartedAt.Add(o.timeout)
	}
	r.TokenOf, r.KnownToken = "", ""
	return cr.apply(ctx, in, r, transition{to: types.StateRunning, at: r.StartedAt, earlier: []journal.Change{created}, event: "started", line: "sandbox " + how})
}

// fill copies the request's settings into a record.
func (o *createSpec) fill(r *journal.Record) {
	r.TemplateID, r.TemplateName, r.Metadata, r.Project = o.template, o.name, o.metadata, o.project
	r.AllowInternet, r.Egress, r.IdempotencyKey, r.Attempt = o.internet, o.egress, o.key, o.attempt
	r.AutoPause, r.AutoPauseKind, r.Guest = o.autoPause, o.autoPauseKind, o.guest
	r.AutoResume, r.Timeout, r.IdleTimeout = o.autoResume, o.timeout, o.idleTimeout
	r.FirstTimeout, r.Ports, r.Volumes, r.Address, r.Engine = o.timeout, o.ports, o.volumes, o.address, o.engine
	// A guest agent that was restored with a token continues to require one.
	r.Secure = o.secure || r.TokenOf != ""
	if o.ownToken && (r.Secure || r.Ports.Closed) { // the token for closed ports is derived from it too
		r.AgentToken = rand.Text()
	}
}
