package templates

import (
	"context"
	"maps"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// dockerHostBase returns the template and build that replace the recipe of t, if t is a Docker host. A shared template never does, because
// its owner would decide where another project's tasks run.
func (c *Manager) dockerHostBase(ctx context.Context, t *types.Template) (types.TemplateID, types.Build, bool) {
	if adapters.TemplateOf(t.Names...) != adapters.DockerHost {
		return "", types.Build{}, false
	}
	base, err := c.Records.Template(ctx, t.Project.NameKey(adapters.DockerHostBase))
	if err != nil || base.Kind != types.TemplateBuilt {
		return "", types.Build{}, false
	}
	b, ok := readyBuild(&base, types.DefaultTag)
	return base.ID, b, ok
}

// isOutdated reports whether a ready build of an adapter's template differs from what a new build would be, in its image mode or its base.
// An adapter builds only the templates that are missing.
func (c *Manager) isOutdated(ctx context.Context, t *types.Template, b *types.Build) bool {
	if b.State != types.BuildReady || t.Kind != types.TemplateBuilt || adapters.TemplateOf(t.Names...) == adapters.Other {
		return false
	}
	if _, base, ok := c.dockerHostBase(ctx, t); ok {
		return base.FinishedAt.After(b.CreatedAt)
	}
	want := c.defaultMode(t)
	selectedOwn := b.DefaultMode == want || Recipe{Sources: b.Sources}.fromDefaultBase() // a new build would select it again
	return b.Guest.ImageMode() != want && !selectedOwn
}

// CurrentTags returns LatestTags without those that an adapter has to build again.
func (c *Manager) CurrentTags(ctx context.Context, t types.Template) types.Tags {
	tags := LatestTags(t)
	maps.DeleteFunc(tags, func(_ string, tag types.Tag) bool {
		b, _ := t.Build(tag.BuildID)
		return c.isOutdated(ctx, &t, &b)
	})
	return tags
}
