package builder

import (
	"context"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/services"
)

// setUpSystemd adds a cached layer that prepares the image for systemd, if the recipe selects it. A base template that does has the layer.
func (r *run) setUpSystemd(ctx context.Context) error {
	if !recipe.UsesSystemd(r.guest.Env) || r.spec.base != "" && recipe.UsesSystemd(r.spec.guest.Env) {
		return nil
	}
	if err := r.pin(ctx, r.spec, &r.base); err != nil {
		return err
	}
	below := r.spec.stepKey(r.base.Digest) + strings.Join(r.layers, " ")
	keys, err := recipe.Keys(below, types.GuestSettings{}, []recipe.Step{{Type: recipe.Run, Args: []string{services.SetUpSystemd(), "root"}}})
	if err != nil {
		return err
	}
	if layer, ok := r.images.StepLayer(keys[0]); ok && !r.spec.force {
		r.bd.info(stepFinalize, "CACHED setting up systemd")
		r.addLayer(layer)
		return nil
	}
	r.bd.info(stepFinalize, "setting up systemd")
	layer, err := r.install(ctx, stepFinalize, services.SetUpSystemd())
	if err != nil {
		return fmt.Errorf("set up systemd: %w", err)
	}
	r.addLayer(layer)
	return r.images.PutStep(keys[0], layer)
}
