package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// CreateRequest describes a sandbox to create.
//
// The hash of its JSON encoding is stored with an idempotency key, so the JSON names and the order of the fields must not change.
type CreateRequest struct {
	// Template is a name, an ID or an image name. The default is "base".
	Template string            `json:"Template"`
	Metadata map[string]string `json:"Metadata"`
	Env      map[string]string `json:"Env"`
	// Timeout is at least a second, or Never.
	Timeout time.Duration `json:"Timeout"`
	// Resources override the template's, except for zero fields.
	Resources     types.Resources `json:"Resources"`
	Secure        bool            `json:"Secure"`
	AllowInternet bool            `json:"AllowInternet"`
	// AutoPause makes the timeout pause the sandbox instead of killing it. AutoPauseKind is the kind of checkpoint: memory by default.
	AutoPause     bool                 `json:"AutoPause"`
	AutoPauseKind types.CheckpointKind `json:"AutoPauseKind"`
	// AutoResume lets incoming traffic resume the sandbox while it is paused.
	AutoResume bool `json:"AutoResume"`
	// IdleTimeout measures the timeout from the sandbox's last use. The template can also enable it. It is ignored with Never.
	IdleTimeout bool `json:"IdleTimeout"`
	// Ports configures external access to the sandbox's ports.
	Ports types.Ports `json:"Ports,omitzero"`
	// Volumes are mounted for the sandbox's lifetime.
	Volumes []volumes.MountRequest `json:"Volumes,omitempty"`
	// Egress are the outbound rules. They take precedence over AllowInternet.
	Egress *types.EgressRules `json:"Egress,omitempty"`
	// Injection is added to the sandbox's traffic. IdentityTokens has the audience of each token that it may use, by name.
	Injection      types.Injection   `json:"Injection,omitzero"`
	IdentityTokens map[string]string `json:"IdentityTokens,omitempty"`
	// IdempotencyKey makes a retry return the sandbox from the first request. By identifies the caller, and keys are scoped to it.
	IdempotencyKey string `json:"IdempotencyKey"`
	Caller         string `json:"-"`
	// AsksForInternet means that the caller has set AllowInternet, which then replaces the rules of a snapshot.
	AsksForInternet bool `json:"-"`
	// Reserve names the quota that was set aside for the sandbox.
	Reserve string `json:"-"`
	// Seat is the value of types.KeySeat, which is ignored in Metadata.
	Seat string `json:"-"`
	// CheckpointEvery is the interval between recovery points if neither the metadata, the template nor the project has one.
	CheckpointEvery string `json:"-"`
	// MaxWait limits the create-wait of the metadata or the project, unless it is zero.
	MaxWait time.Duration `json:"-"`
	// Puller is the caller, for a template that is an image name.
	Puller imagecache.Caller `json:"-"`

	// options is set by parseMetadata.
	options options
}

// Create starts a sandbox on the best node that accepts it, and returns it running.
//
// Errors: ErrInvalid, ErrNotFound for the template, ErrConflict for a template without an image, ErrExhausted if capacity or quota is
// lacking, ErrUnavailable if no node responds. The error also matches ErrOutcomeUnknown if a node may have created the sandbox.
func (c *Manager) Create(ctx context.Context, req CreateRequest) (types.Sandbox, error) {
	box, err := c.create(cluster.WithArrival(ctx), &req)
	if errors.Is(err, errdefs.ErrExhausted) && errdefs.CodeOf(err) == "" {
		err = errdefs.WithCode(errdefs.CodeNoCapacity, err)
	}
	return box, c.cluster.Demand.Record(err)
}

// create validates a request, and repeats it after the restart of a node that it may need.
func (c *Manager) create(ctx context.Context, req *CreateRequest) (types.Sandbox, error) {
	wait, err := c.accept(ctx, req)
	if err != nil {
		return types.Sandbox{}, err
	}
	if err := c.validate(req); err != nil {
		return c.keys.reject(ctx, req, err)
	}
	for deadline := time.Now().Add(c.cluster.Limits.CreateDeadline); ; {
		var box types.Sandbox
		began := time.Now()
		spec, err := c.prepare(ctx, req)
		if err == nil {
			box, err = c.admit(ctx, req, &spec, wait)
		} else {
			box, err = c.keys.reject(ctx, req, err)
		}
		if err == nil || spec.queued && admission.IsRefusal(err) {
			return box, err
		}
		limited, cancel := context.WithDeadline(ctx, deadline)
		restarted := c.cluster.AwaitRestartFor(limited, spec.needs, began, err)
		if cancel(); !restarted {
			return box, err
		}
	}
}

// accept relates a request to its earlier attempts, and returns how long it may wait. Errors: ErrInvalid, ErrUnavailable.
func (c *Manager) accept(ctx context.Context, req *CreateRequest) (admission.Wait, error) {
	project := types.ScopeOf(ctx).Project()
	wait, err := c.admission.WaitOf(project, req.Metadata)
	if err = cmp.Or(err, req.scopeKey(project)); err == nil && req.IdempotencyKey == "" {
		err = c.abandonAttempts(ctx)
	}
	switch {
	case err != nil, req.Seat != "" || req.Reserve != "": // a workshop shows the refusal to its participant
		return admission.Wait{}, err
	case c.admission.QueuesFirst(wait) && c.keys.isKnown(ctx, req.IdempotencyKey): // its sandbox may already use the capacity
		return admission.Wait{}, nil
	case wait.Default:
		return wait, nil
	}
	return admission.Wait{Limit: min(wait.Limit, cmp.Or(req.MaxWait, wait.Limit))}, nil
}

// createSpec is a prepared create, ready for the scheduler and the node.
type createSpec struct {
	needs scheduler.Request
	msg   *agentv1.CreateRequest
	// build is the ID of the sandbox's source.
	build      string
	imageBytes int64
	// volumes are reserved for the sandbox until the outcome is known.
	volumes   volumes.Reservation
	injection injection.Spec
	quota     quota.Request
	// queued is set when the request enters the queue.
	queued bool
	// pin is nil without an idempotency key.
	pin *pinned
}

// prepare resolves the template, the outbound rules and the volumes of a validated request.
func (c *Manager) prepare(ctx context.Context, req *CreateRequest) (createSpec, error) {
	if err := c.networks.Check(ctx, req.Metadata); err != nil {
		return createSpec{}, err
	}
	template, build, err := c.resolveTemplate(ctx, req)
	if err != nil {
		return createSpec{}, err
	}
	inject, err := c.injection.Prepare(ctx, req.Injection, req.IdentityTokens)
	if err != nil {
		return createSpec{}, err
	}
	project, resolved := types.ScopeOf(ctx).Project(), *req // the idempotency key covers the original
	if resolved.Egress, err = initialRules(ctx, c.cluster, req, &template, &build); err != nil {
		return createSpec{}, err
	}
	resolved.Metadata = withInterval(req.Metadata, cmp.Or(template.CheckpointEvery, c.cluster.Defaults.Of(project).CheckpointEvery, req.CheckpointEvery))
	resolved.Env = withPaths(req, &build.Guest)
	resolved.Egress = inject.Apply(resolved.Egress, req.AllowInternet)
	msg, err := c.createMessage(project, template, build, resolved)
	if err != nil {
		return createSpec{}, err
	}
	c.stamp(ctx, msg)
	needs, err := schedulingRequest(template, build, msg, req.options.constraints)
	if err = cmp.Or(err, c.checkGPUs(&needs)); err != nil {
		return createSpec{}, err
	}
	vols, err := c.volumes.Reserve(ctx, req.options.mounts)
	if err != nil {
		return createSpec{}, err
	}
	if err := checkVolumes(types.Engine(msg.GetEngine()), vols); err != nil {
		vols.Release(err)
		return createSpec{}, err
	}
	needs.Only, msg.Volumes = vols.Node, wire.MountsToWire(vols.Mounts)
	return createSpec{quota: createQuota(msg, req.Reserve), needs: needs, msg: msg, build: build.ID, imageBytes: build.ImageBytes, volumes: *vols, injection: inject}, nil
}

// admit starts a prepared sandbox once it is admitted. A request in the queue does not reserve its volumes, and is prepared again for each
// attempt, because the template, the ceiling or a secret may have changed.
func (c *Manager) admit(ctx context.Context, req *CreateRequest, spec *createSpec, wait admission.Wait) (types.Sandbox, error) {
	return c.admission.AdmitCreate(ctx, admission.Create{
		Quota: spec.quota, Needs: &spec.needs, Template: types.TemplateID(spec.msg.GetTemplateId()), Wait: wait,
		OnQueue: func() { spec.queued = true; spec.volumes.Release(nil) },
	}, func(t *admission.Ticket) (types.Sandbox, error) {
		if !t.Queued {
			return c.attempt(ctx, req, spec, t)
		}
		current, err := c.prepare(ctx, req)
		if current.quota != spec.quota {
			t.Release()
		}
		if err != nil {
			return c.keys.reject(ctx, req, err)
		}
		return c.attempt(ctx, req, &current, t)
	})
}

// withPaths returns the variables of a request, with the one for relative paths if its client needs that.
func withPaths(req *CreateRequest, g *types.GuestSettings) map[string]string {
	if !adapters.NeedsPathsInWorkDir(req.Metadata) || g.WorkDir == "" || g.ImageMode() == types.ImageModeDocker {
		return req.Env
	}
	env := map[string]string{types.PathsVariable: types.PathsInWorkDir}
	maps.Copy(env, req.Env)
	return env
}

func (c *Manager) resolveTemplate(ctx context.Context, req *CreateRequest) (types.Template, types.Build, error) {
	if req.options.isImage {
		return c.resolveImage(ctx, req)
	}
	return c.templates.ResolveOrInstall(ctx, req.Template)
}

// checkGPUs rejects a request for GPUs that no node has, and then one without a grant. Free capacity would help neither.
func (c *Manager) checkGPUs(ask *scheduler.Request) error {
	if ask.Resources.GPUs == 0 {
		return nil
	}
	if d := c.cluster.Nodes.PlaceAmong(*ask, time.Now(), func(types.Node) bool { return true }); d.TooLarge {
		return cluster.PlacementError(d)
	}
	return c.cluster.Quotas.CheckGrant(ask.Project)
}

// createQuota returns the quota request for a new sandbox. reserve names the quota that was set aside for it, if any.
func createQuota(msg *agentv1.CreateRequest, reserve string) quota.Request {
	return quota.Request{
		Project: types.Project(msg.GetProject()), User: msg.GetMetadata()[types.KeyUser], Size: wire.ResourcesFromWire(msg.GetResources()), Key: msg.GetIdempotencyKey(), Reserve: reserve,
	}
}

// schedulingRequest returns the scheduling request for a create. It asks for the build's checkpoint if there is one, and otherwise its image.
func schedulingRequest(t types.Template, b types.Build, msg *agentv1.CreateRequest, own cluster.Constraints) (scheduler.Request, error) {
	req := scheduler.Request{Project: types.Project(msg.GetProject()), Resources: wire.ResourcesFromWire(msg.GetResources()), Image: b.ImageDigest, Key: string(t.ID)}
	if b.Engine != types.Engine(msg.GetEngine()) || bootsForGPUs(&t, &b, req.Resources) { // it boots the image
		b.Checkpoint, b.MadeOn = "", nil
	}
	if b.Checkpoint != "" {
		req.Image = b.ID
	}
	switch {
	case b.Checkpoint != "" && msg.GetCustomSize(): // the node boots the image and starts its services
		req.Image = b.ImageDigest
	case b.Checkpoint == types.CheckpointMemory:
		req.MadeOn = b.MadeOn
	case b.MadeOn != nil && types.OlderGVisor(types.FirstGVisor, b.MadeOn.EngineVersion): // an older gVisor may not read its files
		req.MadeOn = &types.Compatibility{EngineVersion: b.MadeOn.EngineVersion}
	}
	req.MadeOn = withFeatures(req.MadeOn, msg)
	if err := cluster.TemplateConstraints(&req, t); err != nil {
		return req, err
	}
	own.Apply(&req)
	return req, placeEngine(&req, types.Engine(msg.GetEngine()))
}

// withFeatures adds the features that a create needs from its node.
func withFeatures(needs *types.Compatibility, msg *agentv1.CreateRequest) *types.Compatibility {
	if recipe.StartsOnlyDocker(msg.GetGuest().GetEnv()) {
		needs = needs.Needing(types.FeatureDockerService)
	}
	return needs
}

// validate applies the defaults, parses the metadata and validates a request.
func (c *Manager) validate(req *CreateRequest) error {
	req.Template = cmp.Or(req.Template, templates.DefaultTemplate)
	if err := c.checkTimeout(req.Timeout, time.Second); err != nil {
		return err
	}
	return errors.Join(cluster.CheckMetadata(req.Metadata), checkReservedKeys(req.Metadata), parseMetadata(req), cluster.CheckEnv(req.Env), req.Ports.Check(), req.Egress.Check())
}

func (c *Manager) createMessage(p types.Project, t types.Template, b types.Build, req CreateRequest) (*agentv1.CreateRequest, error) {
	own := cluster.OrElse(b.Resources, c.cluster.Limits.DefaultResources)
	want := cluster.OrElse(req.Resources, own)
	if err := cluster.CheckResources(want); err != nil {
		return nil, err
	}
	if err := checkMaxSize(templates.NameFor(t, req.Template), &b, req.Resources, own); err != nil {
		return nil, err
	}
	boots := bootsForGPUs(&t, &b, want)
	if boots {
		b.Checkpoint = ""
	}
	engine, err := c.engineOf(p, &t, &b, &req)
	if err = cmp.Or(err, engine.CheckGPUs(want)); err != nil {
		return nil, err
	}
	msg := &agentv1.CreateRequest{
		Project: string(p), Engine: string(engine), TemplateId: string(t.ID), TemplateName: templates.NameFor(t, req.Template), ImageDigest: b.ImageDigest,
		Resources: wire.ResourcesToWire(want), Metadata: withValue(req.Metadata, types.KeySeat, req.Seat), Env: req.Env, Timeout: wire.TimeoutToWire(req.Timeout),
		Secure: req.Secure || b.Secure, AllowInternet: req.AllowInternet && req.Egress == nil, IdempotencyKey: req.IdempotencyKey,
		CustomSize: want != own, Guest: wire.GuestToWire(guestOf(&b, engine, req.Env, boots)), AutoPause: req.AutoPause,
		AutoResume: req.AutoResume, IdleTimeout: req.IdleTimeout || t.IdleTimeout, Ports: wire.PortsToWire(req.Ports),
		OwnToken: true, Egress: wire.EgressToWire(req.Egress),
	}
	if req.AutoPause {
		if req.AutoResume && req.AutoPauseKind == types.CheckpointFiles && engine.SavesMemory() && want.GPUs == 0 {
			return nil, errdefs.Invalidf("auto-resume needs a memory checkpoint, but auto-pause is set to save files only")
		}
		if msg.AutoPauseKind, err = c.saveKind(p, engine, req.AutoPauseKind, filesOnlyAutoPause); err != nil {
			return nil, fmt.Errorf("auto_pause_kind: %w", err)
		}
	}
	switch {
	case b.Checkpoint == "" || b.Engine != engine:
	case want == own:
		msg.CheckpointId = b.ID
	case b.Checkpoint == types.CheckpointFiles && t.Kind == types.TemplateSnapshot:
		return nil, errdefs.Invalidf("a sandbox from snapshot %q has the snapshot's size; omit the resources, and resize the sandbox afterwards",
			msg.GetTemplateName())
	case t.Kind == types.TemplateSnapshot || b.StartCommand+b.ReadyCommand != "" || !recipe.HasServices(b.Guest.Env): // a boot starts only services
		return nil, errdefs.Invalidf("template %q contains saved processes, so its resources cannot be changed; omit the resources",
			msg.GetTemplateName())
	}
	return msg, nil
}
