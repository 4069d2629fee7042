package builder

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/services"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// serviceTimeout limits the start of one service.
const serviceTimeout = 2 * time.Minute

// findServices selects the services of the final image to start, and logs the others.
func (r *run) findServices(ctx context.Context, digest string) error {
	mode, disabled := r.guest.Env[recipe.ServicesVariable], ""
	if mode == "" && r.spec.tools && r.asDocker() {
		if installed, err := r.installedDocker(ctx, digest); err != nil {
			return err
		} else if installed {
			mode = recipe.ServicesDocker
		}
	}
	switch {
	case mode == "" && !r.spec.tools: // such a build uses the image as it is
		return nil
	case mode == "" && r.asDocker():
		disabled = "the image mode is docker; set " + recipe.ServicesVariable + "=on to start services"
	case mode == recipe.ServicesOn, mode == recipe.ServicesSystemd:
	case mode == recipe.ServicesOff:
		disabled = recipe.ServicesVariable + " is off"
	case mode != "" && mode != recipe.ServicesAuto && mode != recipe.ServicesDocker:
		return errdefs.Invalidf("%s=%.40q: expected auto, on, off, docker or systemd", recipe.ServicesVariable, mode)
	case r.spec.start != "":
		disabled = "the template has a start command; set " + recipe.ServicesVariable + "=on to start services before it"
	}
	return r.images.Inspect(ctx, digest, func(t *tree.Tree) error {
		for _, s := range services.For(t, r.spec.engine, map[string]string{recipe.ServicesVariable: mode}) {
			if why := cmp.Or(s.Skipped, disabled); why != "" {
				r.bd.info(stepFinalize, wire.Clip(strings.ToValidUTF8(fmt.Sprintf("service %s was not started: %s", s.Name, why), "?"), 500))
			} else {
				r.services = append(r.services, s)
			}
		}
		if mode == "" || mode == recipe.ServicesAuto || mode == recipe.ServicesDocker {
			r.recordServices(cmp.Or(mode, recipe.ServicesAuto))
		}
		return nil
	})
}

// installedDocker reports whether an image has a Docker that the build's base lacks.
func (r *run) installedDocker(ctx context.Context, digest string) (installed bool, err error) {
	err = r.images.Inspect(ctx, digest, func(t *tree.Tree) error {
		installed = services.HasDocker(t)
		return nil
	})
	if !installed {
		return false, err
	}
	err = r.images.Inspect(ctx, r.base.Digest, func(t *tree.Tree) error {
		installed = !services.HasDocker(t)
		return nil
	})
	return installed, err
}

// recordServices stores the outcome of an automatic mode in the template's variables. Boots and bundle imports follow it.
func (r *run) recordServices(mode string) {
	env := map[string]string{}
	maps.Copy(env, r.guest.Env)
	delete(env, recipe.ServicesVariable)
	if len(r.services) > 0 {
		env[recipe.ServicesVariable] = mode
	}
	r.guest.Env = env
}

// startServices starts the selected services and returns how many are running. A failure is only logged, as it would be at a boot.
func (r *run) startServices(ctx context.Context) (started int) {
	for _, s := range r.services {
		name := strings.ToValidUTF8(s.Name, "?")
		limited, cancel := context.WithTimeoutCause(ctx, serviceTimeout, errdefs.Unavailablef("it took longer than %v", serviceTimeout))
		err := r.asRoot(limited, s.Logged(), types.GuestSettings{WorkDir: "/"}, stepFinalize)
		cancel()
		if err != nil {
			r.bd.output("warn", stepFinalize, fmt.Sprintf("service %s was not started: %v", name, err))
			continue
		}
		started++
		r.bd.info(stepFinalize, fmt.Sprintf("service %s was started", name))
	}
	if started > 0 && recipe.UsesSystemd(r.guest.Env) {
		const list = recipe.UseSystemPath + `systemctl --failed --no-legend --plain | while read -r unit _; do echo "unit $unit has failed"; done`
		_ = r.asRoot(ctx, list, types.GuestSettings{WorkDir: "/"}, stepFinalize) // only for the log
	}
	return started
}
