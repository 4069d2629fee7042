package projects

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// imageModeAuto is the value of DefaultsChange.ImageMode that restores the modes of a new project.
const imageModeAuto = "auto"

// DefaultsChange lists the defaults of a project to update. A nil field is left unchanged, and an empty one is removed.
type DefaultsChange struct {
	CheckpointEvery *string
	Engine          *string
	ConvertSaves    *bool
	CreateWait      *string
	// BuildEnv cannot be removed.
	BuildEnv    *string
	ImageUser   *bool
	ImageMode   *string
	CommandText *bool
	// The periods of the project's retention rules.
	RetainPaused, RetainSnapshots, RetainTemplates *string
	Services                                       *[]string
}

// CheckDefaults validates a change. Errors: ErrInvalid.
func (ps *Manager) CheckDefaults(h DefaultsChange) error {
	if h.Services != nil {
		if err := ps.Services.check(strings.Join(*h.Services, ",")); err != nil {
			return err
		}
	}
	if h.BuildEnv != nil {
		if err := types.CheckBuildEnv(*h.BuildEnv); err != nil {
			return err
		}
	}
	if h.ImageMode != nil && *h.ImageMode != imageModeAuto {
		if _, err := types.ParseImageMode(*h.ImageMode); err != nil {
			return fmt.Errorf("%w, or %s for the default", err, imageModeAuto)
		}
	}
	return cmp.Or(
		parses(h.Engine, types.ParseEngine), parses(h.CheckpointEvery, types.ParseCheckpointInterval), parses(h.CreateWait, types.ParseCreateWait),
		parses(h.RetainPaused, types.ParseRetention), parses(h.RetainSnapshots, types.ParseRetention), parses(h.RetainTemplates, types.ParseRetention),
	)
}

func parses[T any](text *string, parse func(string) (T, error)) error {
	if text == nil {
		return nil
	}
	_, err := parse(*text)
	return err
}

func (h DefaultsChange) apply(d types.SandboxDefaults, now time.Time) types.SandboxDefaults {
	assign(&d.CheckpointEvery, h.CheckpointEvery)
	assign(&d.Engine, h.Engine)
	assign(&d.ConvertSaves, h.ConvertSaves)
	assign(&d.CreateWait, h.CreateWait)
	assign(&d.BuildEnv, h.BuildEnv)
	assign(&d.ImageUser, h.ImageUser)
	assign(&d.CommandText, h.CommandText)
	assign(&d.ImageMode, (*types.ImageMode)(h.ImageMode))
	if d.ImageMode == imageModeAuto {
		d.ImageMode, d.ImageNameMode = "", types.ImageModeDocker
	}
	if h.Services != nil {
		list, _ := types.ParseServices(strings.Join(*h.Services, ",")) // CheckDefaults has accepted it
		d.Services = types.FormatServices(list)
	}
	r := &d.Retention
	for rule, period := range map[*types.RetentionRule]*string{&r.Paused: h.RetainPaused, &r.Snapshots: h.RetainSnapshots, &r.Templates: h.RetainTemplates} {
		if period != nil {
			*rule = rule.WithPeriod(*period, now)
		}
	}
	return d
}

func assign[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

func (ps *Manager) loadDefaults(ctx context.Context) error {
	if ps.records == nil {
		return nil
	}
	all := ps.cluster.Defaults.All()
	for name, d := range all {
		ps.Services.set(types.ParseProject(name), d.Services)
	}
	if len(all) > 0 || len(ps.cluster.Nodes.List(time.Now())) > 0 {
		return nil
	}
	if built, err := ps.templates.Count(ctx, templates.All()); err != nil || built > 0 {
		return err
	}
	return ps.storeDefaults(ctx, "", initialDefaults()) // the cluster is new
}

// initialDefaults are those of a new project. They are stored, so that they do not change the projects of earlier versions.
func initialDefaults() types.SandboxDefaults {
	return types.SandboxDefaults{BuildEnv: types.BuildEnvNonSecret, ImageNameMode: types.ImageModeDocker}
}

// SetDefaults changes the defaults of a project's new sandboxes. Errors: ErrInvalid, ErrNotFound, and ErrUnavailable if
// the change is stored but a node has not applied the services.
func (ps *Manager) SetDefaults(ctx context.Context, name string, change DefaultsChange) (Project, error) {
	p, err := ps.changeDefaults(ctx, name, change)
	if err == nil && change.Services != nil {
		err = ps.Services.await(ctx)
	}
	return p, err
}

func (ps *Manager) changeDefaults(ctx context.Context, name string, change DefaultsChange) (Project, error) {
	p := types.ParseProject(name)
	ps.changing.Lock()
	defer ps.changing.Unlock()
	for _, err := range []error{ps.requireServer(), ps.CheckDefaults(change), ps.Check(ctx, p)} {
		if err != nil {
			return Project{}, err
		}
	}
	d := change.apply(ps.cluster.Defaults.Of(p), time.Now())
	if err := ps.storeDefaults(ctx, p, d); err != nil {
		return Project{}, err
	}
	ps.cluster.Emit(ctx, cluster.Event{Type: "project_defaults", Message: fmt.Sprintf("sandbox defaults of project %s changed", p), Fields: map[string]string{"name": p.String()}})
	return ps.Get(ctx, name)
}

// storeDefaults stores and applies a project's defaults. It requires changing.
func (ps *Manager) storeDefaults(ctx context.Context, p types.Project, d types.SandboxDefaults) error {
	if d == ps.cluster.Defaults.Of(p) {
		return nil
	}
	if err := ps.cluster.Defaults.Set(ctx, p, d); err != nil {
		return fmt.Errorf("store the defaults of project %s: %w", p, err)
	}
	ps.Services.set(p, d.Services)
	return nil
}
