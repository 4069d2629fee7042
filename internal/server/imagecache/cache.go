// Package imagecache lets sandboxes start from image names. It pulls each name once per project, as a template that has the name, follows
// its tag in the registry, and deletes the template when it is unused.
//
// A template has one build for each image mode in use. That of Docker's mode has the tag docker, and also the default tag if it is the only one.
//
// The templates are its only durable state. Cache.mu guards the times of uses and lookups, and no call is made under it.
package imagecache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	// lookupTTL is how long after a tag's lookup a create causes no other.
	lookupTTL = 10 * time.Minute
	// maxRefreshes limits the queued lookups. If the queue is full, a later create tries again.
	maxRefreshes = 64
	pollInterval = 50 * time.Millisecond
)

// Caller is who uses an image name. The zero value may use only cached images.
type Caller struct {
	// Role decides which registries a pull can reach, as for a build.
	Role types.KeyRole
	// MayBuild returns ErrDenied unless the caller may build templates.
	MayBuild func() error
	// Mode overrides the project's image mode.
	Mode types.ImageMode
}

func (c Caller) mayPull() error {
	if c.MayBuild == nil {
		return errdefs.Deniedf("this request cannot pull images")
	}
	return c.MayBuild()
}

// key identifies a cached image.
type key struct {
	project types.Project
	image   imagename.Name
	mode    types.ImageMode
}

// tag returns the tag of the build in the key's mode.
func (k key) tag() string {
	if k.mode == types.ImageModeDocker {
		return string(k.mode)
	}
	return types.DefaultTag
}

// refresh is a lookup in the background.
type refresh struct {
	key
	by types.KeyRole
}

// Cache has the images of all projects. It is safe for concurrent use.
type Cache struct {
	cluster   *cluster.Cluster
	templates *templates.Manager
	pulls     flight.Group[key, Pull]
	refreshes chan refresh
	started   time.Time
	// scanned is when collect last read all images. Only it uses the field.
	scanned time.Time

	mu sync.Mutex
	// used has the last create of each template, and lookedUp the last lookup of each name. collect prunes both.
	used     map[types.TemplateID]time.Time
	lookedUp map[key]time.Time
}

// New returns the cache of a cluster.
func New(cl *cluster.Cluster, ts *templates.Manager) *Cache {
	return &Cache{cluster: cl, templates: ts, started: time.Now(), refreshes: make(chan refresh, maxRefreshes), used: map[types.TemplateID]time.Time{}, lookedUp: map[key]time.Time{}}
}

// Run refreshes tags and collects unused images until ctx is canceled.
func (c *Cache) Run(ctx context.Context) {
	tick := time.NewTicker(collectInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-c.refreshes:
			if _, err := c.pull(types.InProject(ctx, r.project), r.key, r.by, upToDate); err != nil {
				c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "image not refreshed", slog.String("image", r.image.String()), cluster.ErrAttr(err))
			}
		case now := <-tick.C:
			if err := c.collect(ctx, now); err != nil {
				c.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "unused images not collected", cluster.ErrAttr(err))
			}
		}
	}
}

// Resolve returns the ready build of an image name, and pulls it if necessary. A cached image never waits for its registry.
// Errors: those of Pull; those of templates.PullError. If ctx ends first, the pull continues.
func (c *Cache) Resolve(ctx context.Context, ref string, by Caller) (types.Template, types.Build, error) {
	k, err := c.keyOf(ctx, ref, by.Mode)
	if err != nil {
		return types.Template{}, types.Build{}, err
	}
	t, err := c.find(ctx, k)
	if err != nil {
		return t, types.Build{}, err
	}
	if b, ok := c.usable(&t, k); ok || templates.CanPull(&b) && by.mayPull() != nil { // an eviction must not take the image from such a caller
		if c.markUsed(k, t.ID) && by.mayPull() == nil {
			c.queueRefresh(refresh{k, by.Role})
		}
		b, err = c.templates.Use(ctx, &t, b)
		return t, b, err
	}
	if err := by.mayPull(); err != nil {
		return t, types.Build{}, fmt.Errorf("image %s must be pulled first: %w", k.image, err)
	}
	p, err := c.pull(ctx, k, by.Role, anyBuild)
	if err != nil {
		return t, types.Build{}, err
	}
	return c.await(ctx, k, p.Build)
}

func (c *Cache) keyOf(ctx context.Context, ref string, mode types.ImageMode) (key, error) {
	image, err := imagename.Parse(ref)
	project := types.ScopeOf(ctx).Project()
	return key{project, image, cmp.Or(mode, c.cluster.Defaults.Of(project).ModeOfImageNames())}, err
}

// find returns the template of an image, or the zero value.
func (c *Cache) find(ctx context.Context, k key) (types.Template, error) {
	t, err := c.templates.GetTemplate(ctx, k.image.String())
	if errors.Is(err, errdefs.ErrNotFound) {
		err = nil
	}
	return t, err
}

// usable returns the current build of a template, unless the cluster has lost its image.
func (c *Cache) usable(t *types.Template, k key) (types.Build, bool) {
	b, ok := t.Tagged(k.tag())
	if k.mode != types.ImageModeDocker && t.Tags[string(types.ImageModeDocker)].BuildID == b.ID {
		return types.Build{}, false
	}
	return b, ok && !c.cluster.Nodes.NoneHas(func() bool { return c.cluster.Images.Fetchable(b.ImageDigest) })
}

// markUsed records a create, and reports whether the image's tag is due for a lookup.
func (c *Cache) markUsed(k key, id types.TemplateID) (stale bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used[id] = time.Now()
	return !k.image.Pinned() && time.Since(c.lookedUp[k]) >= lookupTTL
}

func (c *Cache) queueRefresh(r refresh) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.lookedUp[r.key]) < lookupTTL {
		return
	}
	select {
	case c.refreshes <- r:
		c.lookedUp[r.key] = time.Now()
	default:
	}
}

// await waits for a build. The records are cached, so that many waiting creates do not load the store.
func (c *Cache) await(ctx context.Context, k key, build string) (types.Template, types.Build, error) {
	defer c.templates.Pin(build)()
	for {
		t, err := c.find(ctx, k)
		b, exists := t.Build(build)
		switch {
		case err != nil:
			return t, b, err
		case b.State == types.BuildReady:
			b, err = c.templates.Use(ctx, &t, b)
			return t, b, err
		case !exists:
			return t, b, errdefs.Conflictf("image %s was deleted during its pull", k.image)
		case b.State == types.BuildFailed:
			return t, b, templates.PullError(k.image.String(), b.Error, b.RetryAt)
		case c.cluster.Queue.IsClosed() || !retry.Wait(ctx, pollInterval): // the next leader continues the pull
			return t, b, errdefs.Unavailablef("image %s is still being pulled after %v; retry, or wait for it with `cloister template pull %[1]s`",
				k.image, time.Since(b.CreatedAt).Round(time.Second))
		}
	}
}
