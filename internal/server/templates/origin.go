package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// A build that is only an image of a registry has an origin. A node that is nearly full may evict its last copy. The next use pulls the same
// digest again, and the build retains its ID, tags and settings.

const (
	// repullBackoff is how long the uses of a build get the error of its last pull.
	repullBackoff = 10 * time.Second
	// unconfirmedBackoff is how long an image stays after its registry has not confirmed it.
	unconfirmedBackoff = 5 * time.Minute
)

// CanPull reports whether the image of a build can be pulled again.
func CanPull(b *types.Build) bool { return b.Origin != nil && b.Origin.Source != "" }

// originOf completes the origin of a build with its result.
func originOf(b *types.Build, end *Build) *types.Origin {
	if b.Origin == nil || end.Result.Origin == nil || end.State != types.BuildReady {
		return nil
	}
	return &types.Origin{Source: end.Result.Origin.Source, Tools: end.Result.Origin.Tools, By: b.Origin.By}
}

// PullError returns the error of a create whose pull has failed: ErrExhausted with CodeRateLimited, or ErrConflict.
func PullError(image, reason string, retryAt time.Time) error {
	if retryAt.IsZero() {
		return errdefs.Conflictf("pull image %s: %s", image, reason)
	}
	return errdefs.WithRetryAfter(max(time.Second, time.Until(retryAt)), errdefs.WithCode(errdefs.CodeRateLimited, errdefs.Exhaustedf("pull image %s: %s", image, reason)))
}

// repulls has the running pulls by build ID, and the recent failures by build ID or image digest.
type repulls struct {
	flight.Group[string, types.Build]

	mu     sync.Mutex
	failed map[string]failure
}

type failure struct {
	err   error
	until time.Time
}

// withBackoff calls try, unless it has failed for the key within the delay.
func (r *repulls) withBackoff(key string, delay time.Duration, try func() error) error {
	r.mu.Lock()
	last := r.failed[key]
	r.mu.Unlock()
	if time.Now().Before(last.until) {
		return last.err
	}
	err := try()
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failed == nil {
		r.failed = map[string]failure{}
	}
	maps.DeleteFunc(r.failed, func(_ string, f failure) bool { return time.Now().After(f.until) })
	r.failed[key] = failure{err, time.Now().Add(delay)}
	return err
}

// Pin protects a build from eviction until release is called.
func (c *Manager) Pin(build string) (release func()) {
	c.pins.add(build, 1)
	return func() { c.pins.add(build, -1) }
}

// Use pins a ready build for a request, and returns its current record. If the cluster has evicted its image, Use waits for a new pull.
// Errors: those of PullError, ErrUnavailable.
func (c *Manager) Use(ctx context.Context, t *types.Template, b types.Build) (types.Build, error) {
	id, owner := b.ID, t.ID
	defer c.Pin(id)()
	defer c.pins.hold(ctx, id, c.cluster.Limits.CreateDeadline)
	user := types.ScopeOf(ctx).Project()
	if !isShared(t) {
		user = t.Project
	}
	if err := c.checkProducer(ctx, t, &b); err != nil || !c.isEvicted(user, &b) {
		return b, err
	}
	pulled, _, err := c.repulls.Do(types.InProject(ctx, t.Project), id, func(ctx context.Context) (out types.Build, err error) {
		err = c.repulls.withBackoff(id, repullBackoff, func() error {
			out, err = c.pullAgain(ctx, owner, id, user)
			return err
		})
		return out, err
	})
	return pulled, cmp.Or(err, c.checkProducer(ctx, t, &pulled))
}

func (c *Manager) isEvicted(user types.Project, b *types.Build) bool {
	return CanPull(b) && !c.cluster.Limits.Standalone && c.cluster.Nodes.NoneHas(func() bool { return c.cluster.Images.HasSource(user, b.ImageDigest) })
}

func (c *Manager) pullAgain(ctx context.Context, id types.TemplateID, build string, user types.Project) (types.Build, error) {
	defer c.Pin(string(id))()
	t, err := c.Records.Template(ctx, string(id))
	old, exists := t.Build(build)
	if err != nil || !exists {
		return old, cmp.Or(err, noBuild(build))
	}
	if !c.isEvicted(user, &old) {
		return old, nil
	}
	end, err := c.pullOrigin(ctx, t, &old)
	switch made := &end.Result; {
	case err != nil:
		return old, fmt.Errorf("pull image %s: %w", old.Origin.Source, err)
	case end.State != types.BuildReady:
		return old, PullError(old.Origin.Source, end.Error, made.RetryAt)
	case old.Origin.Tools && (made.Origin == nil || !made.Origin.Tools):
		return old, PullError(old.Origin.Source, "the template's tools could not be installed again; build the template to see why", time.Time{})
	}
	c.cluster.Images.Set(end.node, end.Result.ImageDigest, true)
	t, err = c.changeTemplate(ctx, id, func(t *types.Template) error {
		return changeBuild(t, build, func(b *types.Build) error { // the guest agent or the tools may be newer
			if b.ImageDigest != end.Result.ImageDigest {
				b.OnlyFor, _ = end.Result.OnlyFor.Narrow(b.OnlyFor)
			}
			b.ImageDigest, b.ImageBytes, b.Parts = end.Result.ImageDigest, end.Result.ImageBytes, end.Result.Parts
			return nil
		})
	})
	b, _ := t.Build(build)
	return b, err
}

// pullOrigin builds the origin of a build in the lane of pulls, and waits for the result.
func (c *Manager) pullOrigin(ctx context.Context, t types.Template, b *types.Build) (Build, error) {
	next, err := c.plan(ctx, t, NewBuildID(), Recipe{Sources: []string{b.Origin.Source}, By: b.Origin.By, Bare: !b.Origin.Tools, Mode: b.Guest.ImageMode()})
	if err != nil {
		return Build{}, err
	}
	var end Build
	done := make(chan error, 1)
	next.message.Resources, next.finish = wire.ResourcesToWire(b.Resources), func(b Build, err error) { end = b; done <- err }
	switch queued, err := c.Builds.begin(next.build, t.Project, t.ID, next.weight(), true); {
	case err != nil:
		next.release()
		return Build{}, err
	case queued:
		c.Builds.enqueue(next)
	default:
		c.Builds.start(next)
	}
	select {
	case err := <-done:
		return end, err
	case <-ctx.Done():
		return Build{}, context.Cause(ctx)
	}
}

// runUnrecorded runs a build that has no record.
func (bd *builder) runUnrecorded(ctx context.Context, t task) (b Build, err error) {
	ctx, cancel := context.WithTimeout(ctx, buildDeadline)
	defer cancel()
	for {
		began := time.Now()
		if err := bd.prepare(ctx, t); err != nil {
			return b, err
		}
		for err = nil; err == nil && !b.ended(); {
			b, err = bd.queryNodes(ctx, &agentv1.GetBuildRequest{BuildId: t.build, Offset: 1 << 30, Wait: durationpb.New(followWait)})
		}
		if err == nil {
			return b, nil
		}
		if _, restarted := bd.cluster.Nodes.Restart(bd.Builds.get(t.build).node, began); !restarted {
			return b, errdefs.Unavailablef("%v", err)
		}
		t.holdDisk = nil
	}
}

// MayEvictLast reports whether every build that uses an image could pull it again, and no request is about to use it. Unless a template
// only caches an image name, its registry must confirm that now. With onlyNames, no such template qualifies.
func (c *Manager) MayEvictLast(ctx context.Context, digest string, onlyNames bool) bool {
	all, err := c.Select(ctx, Using(digest))
	var users []string
	for i := range all {
		t := &all[i]
		for _, b := range t.Builds {
			if b.ImageDigest != digest {
				continue
			}
			if !CanPull(&b) || !IsImage(t) && (onlyNames || c.confirmOrigin(ctx, t, &b) != nil) {
				return false
			}
			users = append(users, b.ID)
		}
	}
	return err == nil && len(users) > 0 && !slices.ContainsFunc(users, c.pins.has) && !c.cluster.Limits.Standalone
}

func (c *Manager) confirmOrigin(ctx context.Context, t *types.Template, b *types.Build) error {
	ctx, cancel := context.WithTimeout(types.InProject(ctx, t.Project), c.cluster.Limits.CallDeadline)
	defer cancel()
	return c.repulls.withBackoff(b.ImageDigest, unconfirmedBackoff, func() error {
		source, err := imagename.Parse(b.Origin.Source)
		if err == nil {
			_, err = c.LookUpImage(ctx, source, b.Origin.By)
		}
		return err
	})
}
