package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
)

// builder runs builds on nodes and follows them to completion.
type builder struct {
	*templates
	uploads *Uploads
	Builds  *Builds
	// MakeRoom reports whether a node has the disk space for pulls, and first evicts images if evict is set. Set it before the first request.
	// Errors: ErrExhausted if the node is under disk pressure.
	MakeRoom func(ctx context.Context, node types.NodeID, bytes int64, evict bool) (fits bool, err error)
	// recipes has the recipes of unfinished builds, by build ID.
	recipes documents.Collection[string, storedRecipe]
	// requeue is Manager.startAgain.
	requeue func(ctx context.Context, lost *task) error
}

// runBuilds follows builds to completion, including those that an earlier process started. It also expires builds that were announced but
// never started.
func (bd *builder) runBuilds(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	inherited, err := bd.inheritedBuilds(ctx)
	if err != nil {
		return err
	}
	for _, next := range inherited {
		g.Go(func() error { bd.runTask(ctx, next); return nil })
	}
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return g.Wait()
		case <-bd.Builds.started:
		case now := <-tick.C:
			bd.sweepAnnounced(ctx, now)
			bd.metered.recount(ctx)
		}
		for _, next := range bd.Builds.take() {
			g.Go(func() error { bd.runTask(ctx, next); return nil })
		}
	}
}

// sweepAnnounced fails the builds that were not started in time.
func (bd *builder) sweepAnnounced(ctx context.Context, now time.Time) {
	all, err := bd.Select(ctx, With(traitUnfinished))
	if err != nil {
		bd.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "waiting builds not checked for expiry", cluster.ErrAttr(err))
		return
	}
	for _, t := range all {
		for _, b := range t.Builds {
			if b.State == types.BuildWaiting && now.Sub(b.CreatedAt) > announceDeadline {
				bd.failBuild(ctx, t.ID, b.ID, fmt.Errorf("the build was not started within %v of its creation", announceDeadline), types.BuildWaiting)
			}
		}
	}
}

// runTask runs a build to its end, or queues it again if a restart has interrupted it.
func (bd *builder) runTask(ctx context.Context, t task) {
	began := time.Now()
	if t.recipe != nil && t.queued {
		t.recipe.runs++
		bd.storeRecipe(ctx, &t)
	}
	err := bd.runOnce(ctx, t)
	if errors.Is(err, errBuildLost) {
		if _, planned := bd.cluster.Nodes.Restart(bd.Builds.get(t.build).node, began); planned && t.recipe != nil {
			t.recipe.runs--
		}
		if err = bd.requeue(ctx, &t); err == nil {
			return
		}
	}
	bd.Builds.dropNodeLog(t.build)
	switch {
	case ctx.Err() != nil: // the next server continues
	case err != nil:
		bd.abandonBuild(ctx, t.template, t.build, err)
	case t.recipe != nil:
		bd.deleteRecipe(ctx, t.build)
	}
}

// runOnce sends a build to a node if that is still necessary, and follows it. It returns the failures that the node does not report.
func (bd *builder) runOnce(ctx context.Context, t task) error {
	defer bd.Builds.end(t.build)
	if t.release != nil {
		defer t.release()
	}
	if t.finish != nil {
		t.finish(bd.runUnrecorded(ctx, t))
		return nil
	}
	if t.message != nil {
		if err := bd.prepare(ctx, t); err != nil {
			return err
		}
	} else if t.recipe != nil && t.recipe.runs == 0 { // it was in the queue of an earlier server
		for !bd.nodesAreBack() && retry.Wait(ctx, retryAfter) {
		}
		return cmp.Or(ctx.Err(), errBuildLost)
	}
	return bd.follow(ctx, t)
}

// follow waits for a build to finish. It fails if no node knows the build, if its node stays unreachable, or if it times out.
func (bd *builder) follow(ctx context.Context, t task) error {
	heard, deadline := time.Now(), time.Now().Add(buildDeadline)
	for ctx.Err() == nil {
		b, err := bd.queryNodes(ctx, &agentv1.GetBuildRequest{BuildId: t.build, Offset: 1 << 30, Wait: durationpb.New(followWait)})
		if !errors.Is(err, errdefs.ErrUnavailable) {
			heard = time.Now()
		} else if time.Since(heard) > silenceDeadline {
			return fmt.Errorf("%w; build the template again", err)
		}
		if err == nil && b.ended() {
			if err = bd.finishBuild(ctx, b); err == nil {
				return nil
			}
		}
		switch {
		case errors.Is(err, errdefs.ErrNotFound) && bd.nodesAreBack():
			return errBuildLost
		case time.Now().After(deadline):
			_ = bd.cancelAt(ctx, t.build) // the build fails either way
			return fmt.Errorf("the build did not finish within %v", buildDeadline)
		case err != nil:
			bd.cluster.Log.LogAttrs(ctx, slog.LevelDebug, "build status unavailable; retrying", slog.String("build_id", t.build), cluster.ErrAttr(err))
			retry.Wait(ctx, retryAfter)
		}
	}
	return ctx.Err()
}

// nodesAreBack reports whether a node is ready, and the others have had time to register with a new server.
func (bd *builder) nodesAreBack() bool {
	return bd.anyReady() && !bd.cluster.Nodes.HasUnregistered(time.Now())
}

// anyReady reports whether any node is ready.
func (bd *builder) anyReady() bool {
	return slices.ContainsFunc(bd.cluster.Nodes.List(time.Now()), func(n cluster.Node) bool { return n.State == types.NodeReady })
}

// abandonBuild records a failure that the server detected itself.
func (bd *builder) abandonBuild(ctx context.Context, id types.TemplateID, build string, cause error) {
	bd.Builds.end(build)
	bd.failBuild(ctx, id, build, cause, types.BuildWaiting, types.BuildBuilding)
	bd.deleteRecipe(ctx, build)
}

// failBuild records a build as failed if it is in one of the given states.
func (bd *builder) failBuild(ctx context.Context, id types.TemplateID, build string, cause error, states ...string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), bd.cluster.Limits.CallDeadline)
	defer cancel()
	end := Build{ID: build, State: types.BuildFailed, Error: cause.Error()}
	t, err := bd.changeTemplate(ctx, id, func(t *types.Template) error {
		if b, _ := t.Build(build); !slices.Contains(states, b.State) {
			return errDone
		}
		return recordEnd(t, end, time.Now().UTC())
	})
	switch {
	case errors.Is(err, errDone), errors.Is(err, errdefs.ErrNotFound): // a push has no record either
	case err != nil:
		bd.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "build result not recorded", slog.String("build_id", build), cluster.ErrAttr(err))
	default:
		bd.cluster.Emit(ctx, buildEvent(t, end))
	}
}

var errCanceled = errors.New("it was cancelled")

// CancelBuild cancels a running build or push, or an announced build.
// Errors: ErrNotFound, ErrConflict if it has finished.
func (bd *builder) CancelBuild(ctx context.Context, id string) error {
	if err := bd.checkVisible(ctx, id); err != nil {
		return err
	}
	t, b, err := bd.findBuild(ctx, id)
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	recorded := err == nil
	id = cmp.Or(b.ID, id)                                // it may have been merged
	if err := checkProtected(ctx, t.Names); err != nil { // a push has no record, and so no names
		return err
	}
	if recorded && ended(b) {
		return errdefs.Conflictf("build %s has already finished: it is %s", id, b.State)
	}
	known := bd.Builds.get(id)
	if known.cancel != nil {
		known.cancel()
	}
	if known.node != "" || !recorded || b.State == types.BuildBuilding && !known.active {
		if err := bd.cancelAt(ctx, id); err == nil || !recorded || !errors.Is(err, errdefs.ErrNotFound) {
			return err
		}
	}
	if recorded {
		bd.abandonBuild(ctx, t.ID, id, errCanceled)
	}
	return nil
}

// cancelAt cancels a build on its node.
func (bd *builder) cancelAt(ctx context.Context, id string) error {
	b, err := bd.queryNodes(ctx, &agentv1.GetBuildRequest{BuildId: id, Offset: 1 << 30})
	if err != nil {
		return err
	}
	agent, err := bd.cluster.Agent(b.node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, bd.cluster.Limits.CallDeadline)
	defer cancel()
	_, err = agent.CancelBuild(ctx, &agentv1.CancelBuildRequest{BuildId: id})
	return wire.FromNode(b.node, err)
}
