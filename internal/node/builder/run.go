package builder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/services"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// stepTimeout limits one step.
	stepTimeout = time.Hour
	// The fractions of the total progress at which the stages start.
	stepsFrom, composeFrom, startFrom = 0.3, 0.85, 0.92
)

// execute runs a build and records its result.
func (b *Builder) execute(ctx context.Context, bd *build, o *buildSpec) (buildResult, error) {
	startedAt := time.Now()
	log := b.log.With(slog.String("build_id", bd.id), slog.String("template_id", string(bd.template)))
	log.InfoContext(ctx, "build started", slog.Int("steps", len(o.steps)))
	defer func() {
		if len(o.held) > 0 {
			b.unpinAll(context.WithoutCancel(ctx), o)
		}
	}()
	o.findCredentials(bd)
	out, err := b.produce(ctx, bd, o)
	if err == nil {
		err = b.host.Built(ctx, bd.template, out.image, out.config.GetSource())
	}
	b.measure(err, startedAt)
	if err != nil {
		log.WarnContext(ctx, "build failed", slog.Duration("after", time.Since(startedAt)), slog.String("err", bd.masked(err)))
		return buildResult{}, err
	}
	log.InfoContext(ctx, "build done", slog.String("image", out.image.Digest), slog.Int64("bytes", out.image.Bytes),
		slog.Duration("after", time.Since(startedAt)))
	out.done = templateReady(&out.image)
	return out, nil
}

// produce builds the image, and the checkpoint if the template needs one.
func (b *Builder) produce(ctx context.Context, bd *build, o *buildSpec) (buildResult, error) {
	switch {
	case !o.plain():
		bd.stage(stepBase, 0, stepsFrom)
	case o.tools: // tools may have to be installed
		bd.stage(stepBase, 0, composeFrom)
	default:
		bd.stage(stepBase, 0, 1)
	}
	base, err := b.baseImage(ctx, bd, o)
	if err != nil {
		return buildResult{}, failedAt(stepBase, err)
	}
	r := &run{Builder: b, bd: bd, spec: o, base: base.Image, config: o.config, guest: baseSettings(o, &base)}
	if o.base == "" {
		if err := o.adopt(base.Config.Labels); err != nil {
			return buildResult{}, failedAt(stepBase, err)
		}
		r.config = bd.configFor(&base)
	}
	foreign := o.base == "" && base.Config.Labels[image.LabelRootFS] == "" // not pushed from a template
	if r.mode = r.guest.ImageMode(); foreign && !r.asDocker() {
		r.imageEnv = r.guest.Env
	}
	defer r.closeSandbox()
	if err := r.prepareBase(ctx, &base.Missing, foreign && recipe.UsesSystemd(r.guest.Env)); err != nil {
		return buildResult{}, failedAt(stepBase, err)
	}
	if err := r.runStages(ctx); err != nil {
		return buildResult{}, err
	}
	out, err := r.finalize(ctx)
	if o.plain() && out.checkpoint == nil {
		out.origin, out.originTools = base.Resolved, len(r.layers) > 0
	}
	return out, failedAt(stepFinalize, err)
}

// prepareBase pins the base image, and adds what it lacks before the first step.
func (r *run) prepareBase(ctx context.Context, lacks *image.MissingTools, lacksSystemd bool) error {
	if !r.spec.plain() || r.spec.tools && lacks.Install != "" || lacksSystemd { // otherwise the base is the result
		if err := r.pin(ctx, r.spec, &r.base); err != nil {
			return err
		}
	}
	err := r.installTools(ctx, lacks)
	if err == nil && lacksSystemd {
		_, err = r.setUpSystemd(ctx, stepBase)
	}
	return err
}

// adopt fills unset fields from the labels of an image that was pushed from a template.
func (o *buildSpec) adopt(labels map[string]string) error {
	if start := labels[image.LabelStart]; o.start == "" && start != "" {
		o.start, o.ready = start, cmp.Or(o.ready, labels[image.LabelReady])
	}
	if size := pushedSize(labels); o.unsized {
		o.size = types.Resources{
			MilliCPU: cmp.Or(size.MilliCPU, o.size.MilliCPU), MemoryBytes: cmp.Or(size.MemoryBytes, o.size.MemoryBytes),
			DiskBytes: cmp.Or(size.DiskBytes, o.size.DiskBytes),
		}
	}
	return o.check("")
}

// result returns the build's result for an image.
func (r *run) result(im store.Image) buildResult {
	guest := r.buildOnly.strip(r.guest)
	if guest.OwnHome = true; guest.ImageMode() != r.mode { // an ENV step cannot change the mode of a base template
		delete(guest.Env, types.ImageModeVariable)
		if r.asDocker() {
			guest.Env[types.ImageModeVariable] = string(r.mode)
		}
	}
	if r.spec.base == "" && im.Digest != r.base.Digest { // the pulled base survives only in the result
		im.Added = min(im.Bytes, im.Added+r.base.Added)
	}
	r.dropImageAccount(guest.Env)
	return buildResult{image: im, config: r.config, guest: guest, start: r.spec.start, ready: r.spec.ready, size: r.spec.size}
}

// baseImage returns the image that the steps start from.
func (b *Builder) baseImage(ctx context.Context, bd *build, o *buildSpec) (image.Built, error) {
	if o.base == "" && o.plain() {
		return b.images.Build(ctx, o.image, bd.report)
	}
	if o.base == "" {
		return b.fetchBase(ctx, bd, o)
	}
	im, err := b.images.Get(ctx, o.base)
	if errors.Is(err, errdefs.ErrNotFound) {
		return image.Built{}, errdefs.NotFoundf("the base image is not on node %s: build its template again", b.node)
	}
	return image.Built{Image: im}, err
}

// run is the state of one running build. One goroutine uses it.
type run struct {
	*Builder
	bd   *build
	spec *buildSpec
	base store.Image
	// config is the base image's configuration. Steps do not change it.
	config   *agentv1.ImageConfig
	mode     types.ImageMode
	guest    types.GuestSettings    // the current settings
	keys     []string               // of the current stage's results, by step index
	stages   map[string]stageResult // the finished stages, by name
	services []services.Service     // to start
	started  int                    // how many of them run
	// imageEnv has the variables of a base image that was not pushed from a template.
	imageEnv  map[string]string
	buildOnly buildOnly

	layers   []string // of the steps so far, lowest first
	final    bool     // all steps have run
	sandbox  Sandbox  // nil: none is open
	agent    *guestAgent
	recorder *image.Recorder
	trusted  string // fingerprint of the step-installed certificates that the sandbox trusts
}

// enterStep reports the progress at the start of a step.
func (r *run) enterStep(i int) {
	part := (composeFrom - stepsFrom) / float64(len(r.spec.steps))
	r.bd.stage(strconv.Itoa(i+1), stepsFrom+float64(i)*part, stepsFrom+float64(i+1)*part)
}

// steps runs the steps from first to before end. Cached steps are only looked up, and the rest run in one sandbox.
func (r *run) steps(ctx context.Context, first, end int) error {
	keys, err := r.stepKeys(r.spec.steps[first:end])
	if err != nil {
		return failedAt(stepBase, err)
	}
	r.keys = slices.Concat(make([]string, first), keys)
	cached, implicit := !r.spec.force, recipe.ImplicitSteps(r.spec.steps[first:end])
	for i := first; i < end; i++ {
		r.enterStep(i)
		cached = cached && !r.spec.steps[i].Force
		omitted, err := r.omits(ctx, implicit[i-first])
		if err == nil && !omitted {
			cached, err = r.applyStep(ctx, i, cached)
		}
		if err != nil {
			return failedAt(strconv.Itoa(i+1), err)
		}
	}
	return nil
}

// applyStep takes a step from the cache, if useCache is set and the cache has it, or runs it. It reports whether the next step may use the cache.
func (r *run) applyStep(ctx context.Context, i int, useCache bool) (cached bool, err error) {
	s, name := r.spec.steps[i], strconv.Itoa(i+1)
	after, err := recipe.After(r.guest, s)
	if err != nil {
		return false, err
	}
	layer, mark := "", ""
	if cached = useCache; cached && changesFiles(s) {
		if layer, cached, err = r.lookUpStep(ctx, i); err != nil {
			return false, err
		} else if cached {
			mark = "CACHED "
		}
	}
	r.bd.info(name, fmt.Sprintf("%sbuilding step %d/%d: %s", mark, i+1, len(r.spec.steps), stepText(s)))
	if !changesFiles(s) {
		r.classifyVariables(s, after, name)
		cached, err = r.followVariables(ctx, after, name)
		cached = cached && useCache
	} else if !cached {
		layer, err = r.step(ctx, s, after, i)
	}
	if err != nil {
		return false, err
	}
	r.addLayer(layer)
	r.guest = after
	return cached, nil
}

// changesFiles reports whether a step can change the root file system.
func changesFiles(s recipe.Step) bool { return s.Type != recipe.Env }

// stepText formats a step for the log.
func stepText(s recipe.Step) string {
	args := s.Args
	switch {
	case s.Type == recipe.Run || s.Type == recipe.RunMount:
		if len(args) > 1 && args[1] != "" {
			return wire.Clip(fmt.Sprintf("RUN as %s: %s", args[1], args[0]), 500)
		}
		return wire.Clip("RUN "+args[0], 500)
	case s.HasUpload() || s.Type == recipe.CopyFrom:
		args = args[:2]
	case s.Type == recipe.Env:
		args = maskArgs(args)
	}
	return wire.Clip(s.Type+" "+strings.Join(args, " "), 500)
}

// step runs one step in the sandbox and stores its changes.
func (r *run) step(ctx context.Context, s recipe.Step, after types.GuestSettings, i int) (layer string, err error) {
	r.claimStep(r.keys[i])
	defer r.releaseStep(r.keys[i])
	if r.sandbox == nil {
		if err := r.openSandbox(ctx, r.layers, r.spec.stepEngine()); err != nil {
			return "", err
		}
	}
	sctx, done := r.sandbox.Within(ctx)
	defer done()
	sctx, cancel := context.WithTimeoutCause(sctx, stepTimeout, errdefs.Unavailablef("the step took longer than %v", stepTimeout))
	defer cancel()
	changed, err := r.perform(sctx, s, after, strconv.Itoa(i+1))
	if err != nil {
		return "", r.exitCause(ctx, err)
	}
	if changed {
		if err := r.trust(sctx, strconv.Itoa(i+1)); err != nil {
			return "", err
		}
		if layer, err = r.record(sctx); err != nil {
			return "", fmt.Errorf("save the step's changes: %w", err)
		}
	}
	return layer, r.images.PutStep(r.keys[i], layer)
}

// openSandbox starts the sandbox that steps run in.
func (r *run) openSandbox(ctx context.Context, layers []string, engine types.Engine) error {
	if err := r.bd.enter(ctx, r.builds); err != nil {
		return err
	}
	im, err := r.compose(ctx, layers)
	if err != nil {
		return err
	}
	guest := r.buildOnly.strip(r.guest) // the agent retains its variables in a checkpoint; each command brings all of its own
	if guest.OwnHome = false; r.spec.sdk && !r.final {
		guest.WorkDir = cmp.Or(guest.WorkDir, "~") // unlike OwnHome, the agent of an older base template supports this
	}
	r.dropImageAccount(guest.Env)
	if !r.final { // steps run without systemd
		delete(guest.Env, recipe.ServicesVariable)
	}
	r.sandbox, err = r.host.Open(ctx, SandboxSpec{
		Build: r.bd.id, Template: r.bd.template, Image: im.Digest, Size: r.spec.size, Guest: guest, Engine: engine, Egress: r.spec.egress,
		Project: types.Project(r.spec.cache),
		Waiting: func(why error) { r.bd.info("", fmt.Sprintf("waiting for capacity: %v", why)) },
	})
	if err != nil {
		return err
	}
	r.agent = newGuestAgent(r.sandbox.Dial, "")
	r.recorder = r.images.NewRecorder()
	if r.final {
		return nil
	}
	return r.removeCodeDir(ctx, im.Digest)
}

// removeCodeDir removes the /code that Cloister added to the base, because a step such as `mkdir /code` expects the name to be free. The
// final image has it again.
func (r *run) removeCodeDir(ctx context.Context, digest string) error {
	return r.images.Inspect(ctx, digest, func(t *tree.Tree) error {
		if !image.HasUnusedCodeDir(t) {
			return nil
		}
		if _, err := r.agent.files.Remove(actAs(ctx, "root"), &filesystem.RemoveRequest{Path: image.CodeDir}); err != nil {
			return guestError(ctx, err)
		}
		return nil
	})
}

// exitCause returns the reason for the sandbox's exit in place of err, if the sandbox has exited.
func (r *run) exitCause(ctx context.Context, err error) error {
	if ended := r.sandbox.ExitError(); ctx.Err() == nil && ended != nil {
		return ended
	}
	return err
}

// compose returns the image of the base with layers on top.
func (r *run) compose(ctx context.Context, layers []string) (im store.Image, err error) {
	if len(layers) == 0 && (!r.final || r.spec.base == "") { // the image of a template may have an older agent
		return r.base, nil
	}
	if r.final {
		im, err = r.images.ComposeFinal(ctx, r.base.Digest, layers, image.Result{Project: types.Project(r.spec.cache).String(), Mode: r.mode}, r.bd.report)
	} else {
		im, err = r.images.Compose(ctx, r.base.Digest, layers, r.bd.report)
	}
	if err != nil || len(layers) == 0 && im.Digest == r.base.Digest {
		return im, err
	}
	return im, r.pin(ctx, r.spec, &im)
}

// record returns a layer with the changes since the last one, or "" if there are none.
func (r *run) record(ctx context.Context) (layer string, err error) {
	err = r.readChanges(ctx, func(archive *os.File) error {
		l, err := r.recorder.Add(ctx, archive)
		layer = l.Digest
		return err
	})
	return layer, err
}

// readChanges passes the archive of the sandbox's changes to read.
func (r *run) readChanges(ctx context.Context, read func(*os.File) error) (err error) {
	dir, err := r.files.layerDir()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	name, err := r.sandbox.SaveLayer(ctx, dir)
	if err != nil {
		return err
	}
	archive, err := os.Open(name) //nolint:gosec // below a directory of our own
	if err != nil {
		return err
	}
	defer func() { _ = archive.Close() }() // it was only read
	return read(archive)
}

// closeSandbox stops the sandbox, if there is one.
func (r *run) closeSandbox() {
	if r.agent != nil {
		r.agent.close()
		r.agent = nil
	}
	if r.recorder != nil {
		if err := r.recorder.Close(); err != nil {
			r.log.Warn("layer recorder not closed", slog.String("build_id", r.bd.id), slog.Any("err", err))
		}
		r.recorder = nil
	}
	if r.sandbox != nil {
		r.sandbox.Close()
		r.sandbox = nil
	}
}
