package imagecache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// startTimeout limits a lookup, and then the start of a build.
const startTimeout = 40 * time.Second

// Pull identifies the build of an image, which is running or ready.
type Pull struct {
	Template types.TemplateID
	Build    string
}

// Pull makes a cached image match its registry, and returns without waiting. The caller must have the permission to build.
// Errors: ErrInvalid; ErrNotFound, ErrDenied and ErrUnavailable from the registry; those of a build's start.
func (c *Cache) Pull(ctx context.Context, ref string, by types.KeyRole) (Pull, error) {
	k, err := c.keyOf(ctx, ref, "")
	if err != nil {
		return Pull{}, err
	}
	p, err := c.pull(ctx, k, by, upToDate)
	if err == nil {
		c.markUsed(k, p.Template)
	}
	return p, err
}

// need is what a caller requires of a cached build.
type need int

const (
	anyBuild need = iota
	upToDate
	withUser
)

// pull lets concurrent callers share one lookup and one build.
func (c *Cache) pull(ctx context.Context, k key, by types.KeyRole, want need) (Pull, error) {
	p, _, err := c.pulls.Do(ctx, k, func(ctx context.Context) (Pull, error) {
		return c.start(ctx, k, by, want)
	})
	if err != nil {
		return Pull{}, fmt.Errorf("pull image %s: %w", k.image, err)
	}
	return p, nil
}

// start returns the build that meets a need, and starts it if necessary. During a backoff, it returns the failed build.
func (c *Cache) start(ctx context.Context, k key, by types.KeyRole, want need) (Pull, error) {
	t, err := c.find(ctx, k)
	if err != nil {
		return Pull{}, err
	}
	if i := slices.IndexFunc(t.Builds, k.isPulledBy); i >= 0 {
		return Pull{t.ID, t.Builds[i].ID}, nil
	}
	current, usable := c.usable(&t, k)
	usable = usable && (want != withUser || hasUser(&current))
	if usable && want != upToDate {
		return Pull{t.ID, current.ID}, nil
	}
	source, err := c.lookUp(ctx, k, by)
	if errors.Is(err, errdefs.ErrExhausted) && !usable { // a pull can wait for the rate limit
		err = nil
	}
	if err != nil || usable && isFrom(&current, source) {
		return Pull{t.ID, current.ID}, err
	}
	if want != upToDate && inBackoff(&t, source) {
		return Pull{t.ID, t.Builds[0].ID}, nil
	}
	return c.build(ctx, k, templates.ImageBuild{Image: k.image, Source: source, By: by, Mode: k.mode, Tags: k.tagsIn(&t)})
}

// isPulledBy reports whether a build is running in the key's mode.
func (k key) isPulledBy(b types.Build) bool {
	return b.State == types.BuildBuilding && slices.Contains(b.Tags, string(types.ImageModeDocker)) == (k.mode == types.ImageModeDocker)
}

// tagsIn returns the tags of a new build in the key's mode.
func (k key) tagsIn(t *types.Template) []string {
	other := key{mode: types.ImageModeE2B}
	if k.mode == types.ImageModeDocker && t.Tags[k.tag()].BuildID == t.Tags[types.DefaultTag].BuildID && !slices.ContainsFunc(t.Builds, other.isPulledBy) {
		return []string{types.DefaultTag, k.tag()}
	}
	return []string{k.tag()}
}

func isFrom(b *types.Build, source imagename.Name) bool {
	return slices.Contains(b.Sources, source.String()) || b.Origin != nil && b.Origin.Source == source.String()
}

// inBackoff reports whether a node has failed to pull a source too recently for another attempt, which the registry would count.
func inBackoff(t *types.Template, source imagename.Name) bool {
	const first, factor, longest = 10 * time.Second, 4, 160 * time.Second
	var delay time.Duration
	for _, b := range t.Builds {
		if b.State != types.BuildFailed || b.FailedStep == "" || !isFrom(&b, source) {
			break
		}
		delay = min(max(first, factor*delay), longest)
	}
	newest, _ := t.Newest()
	return time.Since(newest.FinishedAt) < delay && (newest.RetryAt.IsZero() || time.Now().Before(newest.RetryAt))
}

// lookUp returns the image's name with the digest that its registry has now.
func (c *Cache) lookUp(ctx context.Context, k key, by types.KeyRole) (imagename.Name, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	digest, err := c.templates.LookUpImage(ctx, k.image, by)
	switch {
	case errors.Is(err, errdefs.ErrUnsupported): // an older node pulls the tag itself
		return k.image, nil
	case errors.Is(err, errdefs.ErrExhausted):
		return k.image, errdefs.WithRetryAfter(time.Minute, errdefs.WithCode(errdefs.CodeRateLimited, err))
	case err != nil:
		return k.image, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lookedUp[k] = time.Now()
	return k.image.At(digest), nil
}

// build starts a build. If the project's quota is full, its idle images make way, least recently used first.
func (c *Cache) build(ctx context.Context, k key, pull templates.ImageBuild) (Pull, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), startTimeout) // a disconnect must not leave a build half started
	defer cancel()
	for {
		t, b, err := c.templates.BuildImage(ctx, pull)
		if errdefs.CodeOf(err) != errdefs.CodeQuota || !c.evictFor(ctx, k) {
			return Pull{t.ID, b.ID}, err
		}
	}
}
