package templates

import (
	"context"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/templates/builtin"
)

// Old returns the names of the templates that a forced Install would move to a newer Debian release.
func (c *Manager) Old(ctx context.Context) (names []string) {
	if c.hasOldBase(ctx) {
		names = append(names, DefaultTemplate)
	}
	for _, t := range builtin.All() {
		_, b, err := c.resolveNamed(types.InProject(ctx, ""), builtin.Prefix+t.Name)
		if err == nil && strings.HasSuffix(b.Source, builtin.OldSource) { // also from a registry
			names = append(names, t.Name)
		}
	}
	return names
}

// hasOldBase reports whether the default template is from the packages of a Debian release that the settings have left behind. It excludes
// a build from the operator's own Dockerfile, or with a start command.
func (c *Manager) hasOldBase(ctx context.Context) bool {
	if !slices.Contains(c.BaseSources, builtin.Source) || slices.Contains(c.BaseSources, builtin.OldSource) {
		return false
	}
	_, b, err := c.resolveNamed(types.InProject(ctx, ""), DefaultTemplate)
	own := b.StartCommand != "" || slices.ContainsFunc(b.Sources, func(s string) bool { return strings.HasPrefix(s, "docker://debian:") })
	return err == nil && b.Source == builtin.OldSource && !own
}
