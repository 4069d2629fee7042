package builder

import (
	"context"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/services"
)

// setUpSystemd adds a layer that prepares the image for systemd, and reports whether it was cached.
func (r *run) setUpSystemd(ctx context.Context, step string) (cached bool, err error) {
	below := r.spec.stepKey(r.base.Digest) + strings.Join(r.layers, " ")
	keys, err := recipe.Keys(below, types.GuestSettings{}, []recipe.Step{{Type: recipe.Run, Args: []string{services.SetUpSystemd(), "root"}}})
	if err != nil {
		return false, err
	}
	if layer, ok := r.images.StepLayer(keys[0]); ok && !r.spec.force && r.sandbox == nil {
		r.bd.info(step, "CACHED setting up systemd")
		r.addLayer(layer)
		return true, nil
	}
	r.bd.info(step, "setting up systemd")
	layer, err := r.install(ctx, step, services.SetUpSystemd())
	if err != nil {
		return false, fmt.Errorf("set up systemd: %w", err)
	}
	r.addLayer(layer)
	return false, r.images.PutStep(keys[0], layer)
}

// followVariables sets up systemd after the ENV step that selects it. It reports whether later steps may still use the cache.
func (r *run) followVariables(ctx context.Context, after types.GuestSettings, step string) (bool, error) {
	if recipe.UsesSystemd(r.guest.Env) || !recipe.UsesSystemd(after.Env) {
		return true, nil
	}
	return r.setUpSystemd(ctx, step)
}
