package builder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// readyDefault is how long to wait for a start command that has no ready command.
	readyDefault = 20 * time.Second
	// readyRetry is the delay between attempts of the ready command, and readyTimeout limits all attempts together.
	readyRetry   = 500 * time.Millisecond
	readyTimeout = 5 * time.Minute
	// maxReadyLines limits the logged output of one attempt.
	maxReadyLines = 50
)

// finalize composes the image, runs the start command and saves its checkpoint.
func (r *run) finalize(ctx context.Context) (buildResult, error) {
	if !r.spec.plain() || r.spec.tools { // otherwise the base was all of the progress
		r.bd.stage(stepFinalize, composeFrom, startFrom)
	}
	r.closeSandbox() // the next sandbox may need its capacity
	r.final = true
	im, err := r.compose(ctx, r.layers)
	if err != nil {
		return buildResult{}, err
	}
	if err := errors.Join(r.dropAccount(ctx, im.Digest), r.findServices(ctx, im.Digest)); err != nil {
		return buildResult{}, err
	}
	out := r.result(im)
	if !r.spec.hasCommands() && len(r.services) == 0 {
		return out, nil
	}
	if r.spec.forGPUs {
		r.bd.info(stepFinalize, "the build has no GPU, so each sandbox starts the template's processes when it boots")
		return out, nil
	}
	if r.spec.plain() {
		if err := r.pin(ctx, r.spec, &im); err != nil {
			return buildResult{}, err
		}
	}
	r.bd.stage(stepFinalize, startFrom, 1)
	out.engine = r.spec.engine
	if !out.engine.SavesMemory() {
		return out, r.tryStartup(ctx)
	}
	if r.hasBuildOnlyValues() && r.spec.start != "" && r.spec.startGuest == nil {
		r.bd.output("warn", stepFinalize, "the start command gets the build-only variables, and sandboxes can read them from its processes")
	}
	key := recipe.FinalKey(r.spec.cacheKey(im.Digest)+string(out.engine), out.guest, r.spec.size, recipe.Processes{
		Start: r.spec.start, Ready: r.spec.ready, Guest: new(r.startGuest()),
	})
	if m, ok := r.reuse(key); ok {
		r.logReuse()
		out.checkpoint = m
		return out, nil
	}
	m, err := r.startAndSave(ctx)
	if err != nil && !r.spec.hasCommands() && ctx.Err() == nil { // the recipe itself has succeeded
		r.bd.output("warn", stepFinalize, fmt.Sprintf("building the template without running services: %v", err))
		return r.result(im), nil
	}
	if err != nil {
		return buildResult{}, err
	}
	r.files.forgetResults(r.host.HasCheckpoint)
	if r.started == len(r.services) { // a service that failed gets another try
		r.files.putResult(key, m.GetId())
	}
	out.checkpoint = m
	return out, nil
}

// tryStartup runs the start and ready commands of a template that gets no checkpoint, so that a mistake fails the build and not each create.
func (r *run) tryStartup(ctx context.Context) error {
	r.bd.info(stepFinalize, fmt.Sprintf("the engine %s cannot save memory, so each sandbox starts the template's processes when it boots", r.spec.engine))
	if !r.spec.hasCommands() {
		return nil
	}
	r.guest = r.buildOnly.strip(r.guest) // as at a boot
	return r.whenReady(ctx, func(context.Context) error { return nil })
}

// reuse links the checkpoint of an earlier identical build, unless caching is disabled.
func (r *run) reuse(key string) (*agentv1.Checkpoint, bool) {
	for _, s := range r.spec.steps {
		if s.Force {
			return nil, false
		}
	}
	id, ok := r.files.result(key)
	if !ok || r.spec.force {
		return nil, false
	}
	m, err := r.host.LinkCheckpoint(r.bd.id, id)
	return m, err == nil
}

func (r *run) logReuse() {
	for _, s := range r.services {
		r.bd.info(stepFinalize, "CACHED service "+strings.ToValidUTF8(s.Name, "?")+" was started")
	}
	if r.spec.hasCommands() {
		r.bd.info(stepFinalize, "CACHED start command: "+wire.Clip(r.spec.start, 500))
	}
}

// startAndSave saves a sandbox of the final image once it is ready.
func (r *run) startAndSave(ctx context.Context) (saved *agentv1.Checkpoint, err error) {
	err = r.whenReady(ctx, func(ctx context.Context) (err error) {
		r.agent.close() // open connections would not survive the checkpoint
		saved, err = r.sandbox.SaveMemory(ctx, r.bd.id)
		return err
	})
	return saved, err
}

// whenReady runs the start command in a new sandbox of the final image, and calls then once the sandbox is ready.
func (r *run) whenReady(ctx context.Context, then func(context.Context) error) error {
	if err := r.openSandbox(ctx, r.layers, r.spec.engine); err != nil {
		return err
	}
	defer r.closeSandbox()
	sctx, done := r.sandbox.Within(ctx)
	defer done()
	err := r.sandbox.TrustEgressCA(sctx) // many programs load their roots only once
	if err == nil {
		err = r.startUp(sctx)
	}
	if err == nil {
		err = then(sctx)
	}
	if err != nil {
		return r.exitCause(ctx, err)
	}
	return nil
}

// startGuest returns the settings for the start and ready commands.
func (r *run) startGuest() types.GuestSettings { return *cmp.Or(r.spec.startGuest, &r.guest) }

// startUp starts the services, runs the start command and waits until the template is ready. It then detaches from the command, which keeps running.
func (r *run) startUp(ctx context.Context) error {
	if r.started = r.startServices(ctx); !r.spec.hasCommands() {
		if r.started == 0 {
			return errdefs.Invalidf("none of them has started")
		}
		return nil
	}
	if r.spec.start != "" {
		r.bd.info(stepFinalize, "running start command: "+wire.Clip(r.spec.start, 500))
	}
	output := func(level, line string) { r.bd.output(level, stepFinalize, line) }
	return r.agent.startCommand(ctx, command{text: r.spec.start, guest: r.startGuest(), privateEnv: len(r.buildOnly) > 0}, output, r.awaitReady)
}

// awaitReady waits until the ready command succeeds, or for readyDefault if there is none.
func (r *run) awaitReady(ctx context.Context) error {
	if r.spec.ready == "" || r.spec.ready == recipe.DefaultReady { // the image may have no sleep
		r.bd.info(stepFinalize, fmt.Sprintf("waiting %v for the start command, since there is no ready command", readyDefault))
		if !retry.Wait(ctx, readyDefault) {
			return context.Cause(ctx)
		}
		return nil
	}
	r.bd.info(stepFinalize, "waiting for ready command: "+wire.Clip(r.spec.ready, 500))
	ctx, cancel := context.WithTimeoutCause(ctx, readyTimeout, errdefs.Invalidf("ready command timed out after %v", readyTimeout))
	defer cancel()
	var last []string
	for {
		var output []string
		status, err := r.agent.run(ctx, command{text: r.spec.ready, guest: r.startGuest()}, func(_, line string) {
			output = append(output, line)[:min(len(output)+1, maxReadyLines)]
		})
		if err != nil {
			return err
		}
		if status == statusOK {
			r.bd.info(stepFinalize, "ready command succeeded")
			return nil
		}
		if output = append(output, "not ready yet: "+status); !slices.Equal(output, last) { // attempts often have identical output
			r.bd.infoLines(stepFinalize, output)
			last = output
		}
		if err := missingProbeTool(output, r.spec.start); err != nil {
			return err
		}
		if !retry.Wait(ctx, readyRetry) {
			return context.Cause(ctx)
		}
	}
}

// missingProbeTool returns an error if a ready command's output shows that the image lacks a tool which the SDKs' ready commands
// use. Other programs may appear later, and so may a tool whose package the start command names.
func missingProbeTool(output []string, start string) error {
	for tool, pkg := range map[string]string{"ss": "iproute2", "curl": "curl", "pgrep": "procps"} {
		missing := slices.ContainsFunc(output, func(line string) bool {
			return strings.Contains(line, ": "+tool+": not found") || strings.Contains(line, ": "+tool+": command not found")
		})
		if missing && !strings.Contains(start, pkg) {
			return errdefs.Invalidf("the ready command needs %s, which the image does not have: install the package %s in a build step", tool, pkg)
		}
	}
	return nil
}
