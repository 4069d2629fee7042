package builder

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

const (
	// toolsTimeout limits the installation of missing tools.
	toolsTimeout = 10 * time.Minute
	// maxToolLines limits the logged output of a failed installation.
	maxToolLines = 10
)

// installTools installs the tools that the SDKs expect and the base image lacks. It runs as a separate, cached step before the recipe. If it
// fails, the build logs what is missing and continues.
func (r *run) installTools(ctx context.Context, lacks *image.MissingTools) error {
	names := strings.Join(lacks.Tools, ", ")
	switch {
	case !r.spec.tools || len(lacks.Tools) == 0:
		return nil
	case lacks.Install == "":
		r.bd.output("warn", stepBase, fmt.Sprintf("the image lacks %s and has no supported package manager: commands that need them will fail", names))
		return nil
	}
	keys, err := recipe.Keys(r.spec.stepKey(r.base.Digest), types.GuestSettings{}, []recipe.Step{{Type: recipe.Run, Args: []string{lacks.Install, "root"}}})
	if err != nil {
		return err
	}
	layer, cached := r.images.StepLayer(keys[0])
	var shared sharedTools
	if !cached || r.spec.force {
		shared = r.sharedTools(ctx, lacks.Install)
		defer r.releaseStep(shared.key)
		layer, cached = shared.lookUp(ctx)
	}
	if cached {
		r.bd.info(stepBase, "CACHED installing "+names+", which the image lacks")
		r.addLayer(layer)
		return nil
	}
	r.bd.info(stepBase, "installing "+names+", which the image lacks")
	layer, err = r.install(ctx, stepBase, lacks.Install)
	if err == nil {
		r.addLayer(layer)
		return errors.Join(r.images.PutStep(keys[0], layer), shared.put(layer))
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r.closeSandbox() // discards the partial installation
	r.bd.output("warn", stepBase, fmt.Sprintf("building the template without %s: %v", names, err))
	return nil
}

// install runs a command as root in the build's sandbox and returns the resulting layer.
func (r *run) install(ctx context.Context, step, install string) (layer string, err error) {
	if r.sandbox == nil {
		if err := r.openSandbox(ctx, r.layers, r.spec.stepEngine()); err != nil {
			return "", err
		}
	}
	ctx, done := r.sandbox.Within(ctx)
	defer done()
	ctx, cancel := context.WithTimeoutCause(ctx, toolsTimeout, errdefs.Unavailablef("it took longer than %v", toolsTimeout))
	defer cancel()
	var output []string
	c := command{text: install, guest: r.guest, user: "root"}
	c.guest.Env = r.stepEnv()
	status, err := r.agent.run(ctx, c, func(_, line string) {
		output = append(output, line)
		output = output[max(0, len(output)-maxToolLines):]
	})
	if err != nil {
		return "", err
	}
	if status != statusOK {
		r.bd.infoLines(step, output)
		return "", errdefs.Unavailablef("the package manager failed: %s", status)
	}
	r.agent.shell = nil // the image may have gained bash
	return r.record(ctx)
}

// addLayer adds a layer on top of the build's layers.
func (r *run) addLayer(layer string) {
	if layer == "" {
		return
	}
	r.layers = append(r.layers, layer)
	r.holds.Hold(layer)
	r.spec.held = append(r.spec.held, layer)
}
