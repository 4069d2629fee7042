package templates

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// HasOwnAgent reports whether a build on top of a template can replace its guest agent. A snapshot's agent is one of its saved processes,
// and a cached image must stay as a pull would produce it.
func HasOwnAgent(t *types.Template) bool { return t.Kind != types.TemplateSnapshot && !IsImage(t) }

// IsAgentOutdated reports whether a build is ready, and has the guest agent of an earlier release.
func IsAgentOutdated(b *types.Build) bool {
	return b.State == types.BuildReady && b.AgentLevel < types.AgentLevel
}

func hasOldAgent(t *types.Template) bool {
	for tag := range t.Tags {
		if b, _ := t.Tagged(tag); IsAgentOutdated(&b) {
			return HasOwnAgent(t)
		}
	}
	return false
}

// CountOldAgents counts the templates of all projects in which a tagged build has an outdated guest agent.
func (c *Manager) CountOldAgents(ctx context.Context) (int, error) {
	return c.Count(types.InCluster(ctx), With(traitOldAgent))
}

// inheritedLimit returns the maximum size of a build that continues an earlier build of its own template, or zero.
func (c *Manager) inheritedLimit(ctx context.Context, spec *BuildSpec) (none types.Resources) {
	if spec.FromTemplate == "" {
		return none
	}
	from, base, err := c.ResolveBuild(ctx, spec.FromTemplate) // StartBuild reports the error
	if own, _, _ := c.Resolve(ctx, spec.Name); err != nil || own.ID != from.ID {
		return none
	}
	return base.MaxResources
}
