package templates

import (
	"cmp"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// modeOf returns the image mode of a build: that of its base template, of an ENV step, or the default. Errors: ErrInvalid.
func (c *Manager) modeOf(t *types.Template, r *Recipe, base *types.Build) (types.ImageMode, error) {
	asked := r.Mode
	for _, s := range r.Steps {
		if text, ok := s.Variables()[types.ImageModeVariable]; ok {
			var err error
			if asked, err = types.ParseImageMode(text); err != nil {
				return "", err
			}
		}
	}
	if isPrepared := r.FromTemplate != "" || r.fromDefaultBase() && !IsImage(t); isPrepared {
		if own := base.Guest.ImageMode(); asked != "" && asked != own {
			return "", errdefs.Invalidf("%s=%s: the base template has the image mode %s; start from an image instead", types.ImageModeVariable, asked, own)
		}
		return base.Guest.ImageMode(), nil
	}
	return cmp.Or(asked, c.defaultMode(t)), nil
}

// defaultMode returns the image mode of a template's builds that select none.
func (c *Manager) defaultMode(t *types.Template) types.ImageMode {
	if belongsToCluster(t) {
		return types.ImageModeE2B
	}
	return adapters.TemplateOf(t.Names...).ImageMode(c.cluster.Defaults.Of(t.Project))
}
