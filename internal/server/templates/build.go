package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates/builtin"
)

// BuildSpec describes a template to build.
type BuildSpec struct {
	// Name is [namespace/]alias[:tag]. Tags are additional tags for the build once it is ready.
	Name string
	Tags []string
	// Resources is the size of its sandboxes. Zero fields inherit from the previous build, the base template or the default.
	Resources types.Resources
	// MaxResources limits the size that a create or resize may request. A zero field sets no limit.
	MaxResources types.Resources
	// Engine runs its sandboxes. Empty leaves the template's setting unchanged.
	Engine string
	Recipe

	addsTools bool
}

// Recipe is what a template is built from: either Sources or FromTemplate, and steps on top.
type Recipe struct {
	// Sources are tried in order: a registry reference, oci:PATH, docker-archive:PATH, dir:PATH, or debian:SUITE.
	Sources []string
	// By is the caller's role. Root may use host paths and the hosts' registry logins. Roles below administrator cannot reach every host.
	By types.KeyRole
	// FromTemplate is a name or ID with an optional tag.
	FromTemplate string
	// RegistryUsername and RegistryPassword are used once and never stored.
	RegistryUsername string
	RegistryPassword string
	Steps            []recipe.Step
	StartCommand     string
	ReadyCommand     string
	// Force bypasses the step cache.
	Force bool
	// Bare skips installing sudo, CA certificates, git and other tools into a source image that lacks them.
	Bare bool
	// RunEnv holds variables that only RUN steps see, such as proxy settings.
	RunEnv map[string]string
	// Secrets are the values of secret mounts. They are never stored.
	Secrets map[string]string
	// SDK marks a build through E2B's API. It can merge with an identical one, and the project decides which variables it retains.
	SDK bool
	// Mode overrides the project's image mode.
	Mode types.ImageMode
}

// imagePollInterval is how often EnsureTemplate checks for a node that has the image.
const imagePollInterval = 50 * time.Millisecond

// EnsureTemplate returns the named template and its build if a node has the image, and otherwise starts a build. The build's state shows
// which happened. After a server start it first waits for the nodes to report their images.
func (c *Manager) EnsureTemplate(ctx context.Context, spec BuildSpec) (types.Template, types.Build, error) {
	t, b, err := c.ResolveBuild(ctx, spec.Name)
	for ; err == nil && ctx.Err() == nil; retry.Wait(ctx, imagePollInterval) {
		available := func() bool { return c.isAvailableToAll(&b) }
		if available() {
			return t, b, nil
		}
		if c.cluster.Nodes.NoneHas(available) {
			break
		}
	}
	if errors.Is(err, errdefs.ErrInvalid) || ctx.Err() != nil {
		return types.Template{}, types.Build{}, err
	}
	return c.BuildTemplate(ctx, spec)
}

// BuildTemplate starts building a new or existing template and returns without waiting. Tags point to their old builds until the new one is
// ready.
// Errors: ErrInvalid, ErrNotFound for the base template, ErrExhausted if the build queue is full, ErrUnavailable if no node can build.
func (c *Manager) BuildTemplate(ctx context.Context, spec BuildSpec) (types.Template, types.Build, error) {
	if err := c.mayChange(ctx, spec.Name); err != nil {
		return types.Template{}, types.Build{}, err
	}
	_, err := types.ParseEngine(spec.Engine)
	if err == nil {
		err = c.checkRecipe(spec.normal())
	}
	if err != nil {
		return types.Template{}, types.Build{}, fmt.Errorf("template %q: %w", spec.Name, err)
	}
	spec.Resources = cluster.Merge(spec.Resources, c.inheritedSize(ctx, &spec))
	spec.MaxResources = cluster.OrElse(spec.MaxResources, c.inheritedLimit(ctx, &spec))
	t, b, err := c.AnnounceBuild(ctx, spec)
	if err == nil && spec.Engine != "" {
		_, err = c.ChangeTemplate(ctx, string(t.ID), TemplateChange{Engine: &spec.Engine})
	}
	if err != nil {
		return types.Template{}, types.Build{}, err
	}
	started, under, err := c.StartBuild(ctx, string(t.ID), b.ID, spec.Recipe)
	if err != nil { // the caller never gets the build's ID, so it cannot be started later
		c.abandonBuild(ctx, t.ID, b.ID, err)
	}
	return started, under, err
}

// inheritedSize returns the size of a new template's base template, or zero.
func (c *Manager) inheritedSize(ctx context.Context, spec *BuildSpec) (none types.Resources) {
	if spec.FromTemplate == "" {
		return none
	}
	if _, _, err := c.Resolve(ctx, spec.Name); err == nil {
		return none
	}
	_, base, err := c.ResolveBuild(ctx, spec.FromTemplate) // StartBuild reports the error
	if from, ok := builtin.Find(spec.FromTemplate); ok && err != nil {
		base.Resources.MemoryBytes = from.MemoryBytes // this build fails, and the retry after the installation reuses its size
	}
	return base.Resources
}

// AnnounceBuild records a waiting build for StartBuild, and creates the template if necessary. It uses only the spec's name, tags,
// resources and SDK.
// Errors: ErrInvalid, ErrConflict if the name belongs to a snapshot.
func (c *Manager) AnnounceBuild(ctx context.Context, spec BuildSpec) (types.Template, types.Build, error) {
	if err := c.mayChange(ctx, spec.Name); err != nil {
		return types.Template{}, types.Build{}, err
	}
	name, tags, err := checkAnnounced(spec, c.cluster.Limits.DefaultResources)
	if err != nil {
		return types.Template{}, types.Build{}, err
	}
	if err := c.checkSize(spec.Resources); err != nil {
		return types.Template{}, types.Build{}, err
	}
	b := types.Build{
		ID: NewBuildID(), State: types.BuildWaiting, Tags: tags, CreatedAt: time.Now().UTC(), Resources: spec.Resources, AddsTools: spec.addsTools,
		MaxResources: spec.MaxResources,
	}
	for {
		t, err := c.announce(ctx, name, b, c.defaultSize(spec.SDK))
		if err == nil {
			b, _ = t.Build(b.ID)
			return t, b, nil
		}
		if !errors.Is(err, errRace) {
			return types.Template{}, types.Build{}, err
		}
	}
}

// defaultSize returns the size of a build that has none. E2B gives its builds 1 GiB, so the SDKs' get that unless the operator has changed
// the default.
func (c *Manager) defaultSize(sdk bool) types.Resources {
	size := c.cluster.Limits.DefaultResources
	if sdk && size.MemoryBytes == types.DefaultMemoryBytes {
		size.MemoryBytes = 1 << 30
	}
	return size
}

// checkSize rejects a size that is too large for every node. It accepts the default size, so that the default template is built even on a
// small host and a later create can report the problem.
func (c *Manager) checkSize(asked types.Resources) error {
	size := cluster.OrElse(asked, c.cluster.Limits.DefaultResources)
	size.GPUs, size.GPUModel = 0, "" // a build uses none, and nodes with GPUs may join later
	if size == c.cluster.Limits.DefaultResources {
		return nil
	}
	if d := c.cluster.Nodes.Place(scheduler.Request{Resources: size, AnyProject: true}, time.Now()); d.TooLarge {
		return cluster.PlacementError(d)
	}
	return nil
}

// errRace means that another request created or deleted the template between the lookup and the write.
var errRace = errors.New("concurrent change of the template")

func (c *Manager) announce(ctx context.Context, name Name, b types.Build, byDefault types.Resources) (types.Template, error) {
	old, err := c.findOwn(ctx, name.Key())
	if err == nil {
		return c.announceIn(ctx, old, name, b, byDefault)
	}
	if !errors.Is(err, errdefs.ErrNotFound) {
		return types.Template{}, fmt.Errorf("find template %q: %w", name, err)
	}
	b.Resources = cluster.OrElse(b.Resources, byDefault)
	t := types.Template{
		ID: types.NewTemplateID(), Kind: types.TemplateBuilt, Project: types.ScopeOf(ctx).Project(), Names: []string{name.Key()}, Builds: []types.Build{b},
		CreatedAt: b.CreatedAt, UpdatedAt: b.CreatedAt,
	}
	defer c.cache.beginWrite()()
	if err := c.Records.CreateTemplate(ctx, t); errors.Is(err, errdefs.ErrConflict) {
		return types.Template{}, errRace
	} else if err != nil {
		return types.Template{}, fmt.Errorf("record template %q: %w", name, err)
	}
	return t, nil
}

func (c *Manager) announceIn(ctx context.Context, t types.Template, name Name, b types.Build, byDefault types.Resources) (types.Template, error) {
	if t.Kind == types.TemplateSnapshot {
		return types.Template{}, errdefs.Conflictf("template name %q belongs to a snapshot: choose another name, or delete that snapshot", name)
	}
	t, err := c.changeTemplate(ctx, t.ID, func(t *types.Template) error {
		if newest, ok := t.Newest(); ok && adapters.TemplateOf(t.Names...).InheritsSize() {
			b.Resources = cluster.OrElse(b.Resources, newest.Resources)
		}
		b.Resources = cluster.OrElse(b.Resources, byDefault)
		t.Builds = slices.Insert(t.Builds, 0, b)
		t.UpdatedAt = b.CreatedAt
		return nil
	})
	if errors.Is(err, errdefs.ErrNotFound) {
		return types.Template{}, errRace
	}
	return t, err
}

// StartBuild starts an announced build and returns its current record, or that of an identical build which replaces it.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if it was already started, ErrExhausted if the build queue is full, ErrUnavailable if no
// node can build.
func (c *Manager) StartBuild(ctx context.Context, ref, id string, r Recipe) (types.Template, types.Build, error) {
	none := func(err error) (types.Template, types.Build, error) {
		return types.Template{}, types.Build{}, err
	}
	if err := c.mayChange(ctx, ref); err != nil {
		return none(err)
	}
	r = r.normal()
	if err := c.checkRecipe(r); err != nil {
		return none(err)
	}
	t, _, err := c.Resolve(ctx, ref)
	if err != nil {
		return none(err)
	}
	if err := errors.Join(checkOwner(ctx, &t), checkWaiting(&t, id)); err != nil {
		return none(err)
	}
	next, err := c.plan(ctx, t, id, r)
	if err != nil {
		return none(err)
	}
	t, b, err := c.mergeOrBegin(ctx, t, &next)
	if err != nil || b.ID != id {
		next.release()
		return t, b, err
	}
	c.setSize(&next, b.Resources)
	if !belongsToCluster(&t) { // the cluster repeats its own builds
		if next.recipe = (&retainedRecipe{Recipe: r}); !next.queued {
			next.recipe.runs = 1
		}
		c.storeRecipe(context.WithoutCancel(ctx), &next)
	}
	if next.queued {
		c.Builds.enqueue(next)
	} else if err := c.launch(context.WithoutCancel(ctx), next); err != nil { // other clients may share the build
		next.release()
		err = fmt.Errorf("build template %q: %w", NameFor(t, string(t.ID)), err)
		c.abandonBuild(ctx, t.ID, id, err)
		return none(err)
	}
	return t, b, nil
}

func (c *Manager) setSize(t *task, size types.Resources) {
	t.message.Resources, t.message.DefaultResources = wire.ResourcesToWire(size), size == c.defaultSize(t.message.GetSdk())
}

// checkWaiting returns ErrNotFound, ErrInvalid or ErrConflict unless a build can be started.
func checkWaiting(t *types.Template, id string) error {
	b, ok := t.Result(id)
	if !ok {
		return errdefs.NotFoundf("build %.80q of template %s does not exist", id, t.ID)
	}
	if b.State == types.BuildFailed { // the SDKs retry a rejected start, and Harbor takes a conflict for a build to wait for
		return errdefs.Invalidf("build %s has failed: %s; request a new build", id, b.Error)
	}
	if b.State != types.BuildWaiting {
		return errdefs.Conflictf("build %s is %s; request a new build", id, b.State)
	}
	return nil
}

// mergeOrBegin records the start of a build. If it returns another build, that one has replaced it.
func (c *Manager) mergeOrBegin(ctx context.Context, t types.Template, next *task) (types.Template, types.Build, error) {
	key, err := keyOfRecipe(next.message)
	if err != nil {
		return t, types.Build{}, err
	}
	c.starting.Lock()
	defer c.starting.Unlock()
	if merged, err := c.merge(ctx, next, key); !errors.Is(err, errNoTwin) {
		b, _ := merged.Result(next.build)
		return merged, b, err
	}
	if next.queued, err = c.beginBuild(&t, next); err != nil {
		return t, types.Build{}, err
	}
	t, b, err := c.markStarted(ctx, t.ID, next, types.BuildWaiting)
	if err != nil {
		c.Builds.end(next.build)
		return t, b, err
	}
	c.Builds.offer(next.build, key)
	return t, b, nil
}

// beginBuild takes a build slot, and reserves the disk of the build's sandbox in the project's quota. A queued build does both later.
func (c *Manager) beginBuild(t *types.Template, next *task) (queued bool, err error) {
	b, _ := t.Build(next.build)
	queued, err = c.Builds.begin(next.build, t.Project, t.ID, next.weight(), isPlain(next.message) && !next.message.GetInstallTools())
	if err != nil || belongsToCluster(t) || ended(b) { // markStarted rejects the last case
		return queued, err
	}
	project, bytes := t.Project, b.Resources.DiskBytes
	next.holdDisk = func() (func(), error) { return c.cluster.Quotas.HoldDisk(project, "", bytes) }
	if queued {
		return true, nil
	}
	if err = c.Builds.holdDisk(*next); err != nil {
		c.Builds.end(next.build)
	}
	next.holdDisk = nil
	return false, err
}

// plan returns the task for a build and pins the uploads that it needs.
func (c *Manager) plan(ctx context.Context, t types.Template, id string, r Recipe) (task, error) {
	if from, _, ok := c.dockerHostBase(ctx, &t); ok {
		r = Recipe{FromTemplate: string(from), By: r.By, SDK: r.SDK}
	}
	err := c.fetchMissing(ctx, r.Steps)
	if err != nil {
		return task{}, fmt.Errorf("copy an upload from the previous leader: %w", err)
	}
	if r.Steps, err = c.ownFiles(ctx, r.Steps); err != nil {
		return task{}, err
	}
	substitutable := r.fromDefaultBase() && !IsImage(&t)
	repeatable := r.RegistryUsername+r.RegistryPassword == "" && len(r.RunEnv) == 0 && !belongsToCluster(&t)
	r = c.withLogin(&t, r)
	next := task{template: t.ID, build: id, message: r.message(t.ID, id), files: filesOf(r.Steps)}
	if repeatable {
		next.origin = &types.Origin{By: r.By}
	}
	engine := t.Engine
	if next.message.Shared = belongsToCluster(&t); !next.message.GetShared() { // no default applies to a template of all projects
		if engine, err = c.cluster.EngineFor(t.Project, t.EngineName()); err != nil {
			return task{}, err
		}
	}
	next.message.Cache, next.message.Engine = string(t.Project), string(engine)
	next.message.Sdk, next.message.BuildEnv = r.SDK, adapters.TemplateOf(t.Names...).BuildEnv(c.cluster.Defaults.Of(t.Project))
	next.message.Egress = wire.EgressToWire(c.cluster.Ceilings.Of(t.Project).Narrow(t.Egress))
	var base types.Build
	if r.FromTemplate != "" {
		if base, err = c.baseOf(ctx, t, id, r.FromTemplate); err != nil {
			return task{}, err
		}
		next.message.BaseImageDigest, next.message.BaseGuest, next.message.BaseConfig = base.ImageDigest, wire.GuestToWire(base.Guest), wire.ConfigToWire(&base)
		if next.onlyFor = base.OnlyFor; r.StartCommand == "" {
			inherit(next.message, base)
		}
	}
	mode, err := c.modeOf(&t, &r, &base)
	if err != nil {
		return task{}, err
	}
	if next.defaultMode = c.defaultMode(&t); mode == types.ImageModeDocker {
		next.message.ImageMode = string(mode)
	}
	if substitutable {
		if _, b, err := c.ResolveBuild(ctx, DefaultTemplate); err == nil && b.ID != id && c.cluster.Nodes.Trusts(t.Project, b.OnlyFor) {
			next.substitute, next.onlyFor = &b, b.OnlyFor
		}
	}
	next.release, err = c.pinInputs(next.files, base.ID)
	return next, err
}

// baseOf returns the base build for build id of t. If the error is permanent, it also fails the waiting build.
func (c *Manager) baseOf(ctx context.Context, t types.Template, id, ref string) (types.Build, error) {
	from, base, err := c.ResolveOrInstall(ctx, ref)
	if hidden, ok := c.hiddenBuiltin(ctx, ref); ok && err != nil {
		from, base, err = c.ResolveOrInstall(ctx, hidden)
	}
	if err == nil && from.Kind == types.TemplateSnapshot {
		err = errdefs.Unsupportedf("template %q is a snapshot; only a built template can be the base of a build", ref)
	}
	if b, _ := t.Build(id); b.State == types.BuildWaiting && (errors.Is(err, errdefs.ErrNotFound) || errors.Is(err, errdefs.ErrUnsupported)) {
		c.abandonBuild(ctx, t.ID, id, err)
	}
	return base, err
}

// inherit copies the start and ready commands of the base template, with the user and environment that they ran with.
func inherit(msg *agentv1.BuildRequest, from types.Build) {
	msg.StartCommand, msg.ReadyCommand = from.StartCommand, cmp.Or(msg.GetReadyCommand(), from.ReadyCommand)
	if from.StartCommand != "" {
		msg.StartGuest = wire.GuestToWire(*cmp.Or(from.StartGuest, &from.Guest))
	}
}

// normal returns the recipe with its step types in canonical form.
func (r Recipe) normal() Recipe {
	r.Steps = slices.Clone(r.Steps)
	for i, s := range r.Steps {
		r.Steps[i] = s.Normal()
	}
	return r
}

// fromDefaultBase reports whether the source is the default base image of the E2B SDKs. The cluster's default template replaces it if it is
// unavailable.
func (r Recipe) fromDefaultBase() bool {
	if len(r.Sources) != 1 || r.RegistryUsername != "" {
		return false
	}
	name := strings.TrimPrefix(strings.TrimPrefix(r.Sources[0], "docker://"), "docker.io/")
	return name == "e2bdev/base" || name == "e2bdev/base:latest"
}

func (r Recipe) message(t types.TemplateID, id string) *agentv1.BuildRequest {
	msg := &agentv1.BuildRequest{
		TemplateId: string(t), BuildId: id, Sources: r.Sources,
		RegistryUsername: r.RegistryUsername, RegistryPassword: r.RegistryPassword, Secrets: r.Secrets,
		StartCommand: r.StartCommand, ReadyCommand: r.ReadyCommand, Force: r.Force, RunEnv: r.RunEnv, InstallTools: !r.Bare, AskedBy: wireRole(r.By),
	}
	for _, s := range r.Steps {
		msg.Steps = append(msg.Steps, &agentv1.BuildStep{Type: s.Type, Args: s.Args, FilesHash: s.FilesHash, Force: s.Force})
	}
	return msg
}

// markStarted records that a build, which must be in the state from, is running.
func (c *Manager) markStarted(ctx context.Context, id types.TemplateID, next *task, from string) (types.Template, types.Build, error) {
	msg := next.message
	t, err := c.changeTemplate(ctx, id, func(t *types.Template) error {
		return changeBuild(t, msg.GetBuildId(), func(b *types.Build) error {
			if b.State != from {
				return errdefs.Conflictf("build %s is %s; request a new build", b.ID, b.State)
			}
			b.State, b.Sources, b.Origin, b.OnlyFor = types.BuildBuilding, msg.GetSources(), next.origin, next.onlyFor
			b.DefaultMode, b.StartsOnBoot = next.defaultMode, msg.GetStartCommand() != ""
			b.StartCommand, b.ReadyCommand = msg.GetStartCommand(), msg.GetReadyCommand()
			if msg.GetStartGuest() != nil {
				g := wire.GuestFromWire(msg.GetStartGuest())
				b.StartGuest = &g
			}
			return nil
		})
	})
	b, _ := t.Build(msg.GetBuildId())
	return t, b, err
}

// changeBuild changes one build of a template. Errors: ErrNotFound, and those of change.
func changeBuild(t *types.Template, id string, change func(*types.Build) error) error {
	i := slices.IndexFunc(t.Builds, func(b types.Build) bool { return b.ID == id })
	if i < 0 {
		return errdefs.NotFoundf("build %.80q of template %s does not exist", id, t.ID)
	}
	return change(&t.Builds[i])
}

// launch queues a build for Run. If the build needs no preparation, launch first sends it to a node, so that the caller sees a rejection.
func (c *Manager) launch(ctx context.Context, t task) error {
	if len(t.files) > 0 || t.substitute != nil || c.inspect(ctx, &t) {
		c.Builds.start(t)
		return nil
	}
	began := time.Now()
	node, err := c.place(ctx, &t)
	if err == nil && !c.cluster.Images.Lacks(node, t.message.GetBaseImageDigest()) { // otherwise prepare fetches it first
		if err = c.send(ctx, node, t.message); err == nil {
			t.message = nil
		}
	}
	if err != nil && len(c.cluster.RestartsBehind(t.needs(), began, err)) == 0 { // otherwise prepare waits for the node
		return err
	}
	c.Builds.start(t)
	return nil
}
