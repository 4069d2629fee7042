package templates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/templates/builtin"
)

// installBackoff is how long after a failed build of a built-in template a create starts another.
const installBackoff = 5 * time.Minute

// isBuiltinName reports whether a built-in template is stored under the name.
func isBuiltinName(name string) bool {
	if !strings.HasPrefix(name, builtin.Prefix) {
		return false
	}
	_, ok := builtin.Find(name)
	return ok
}

// ResolveBuild returns the ready build for [namespace/]alias[:tag] or id[:tag]. A build ID can be used as the tag. A built-in template
// applies only if no other template has its name.
// Errors: ErrInvalid, ErrNotFound for the template or the tag, ErrUnavailable if its first build is running, ErrConflict if it was never
// built.
func (c *Manager) ResolveBuild(ctx context.Context, ref string) (types.Template, types.Build, error) {
	if name, ok := c.meansBuiltin(ctx, ref); ok {
		ref = name.String()
	}
	t, b, err := c.resolveNamed(ctx, ref)
	if err == nil && c.OnUse != nil {
		err = c.OnUse(&t)
	}
	return t, b, err
}

// meansBuiltin returns the stored name of the built-in template that ref refers to.
func (c *Manager) meansBuiltin(ctx context.Context, ref string) (Name, bool) {
	name, err := ParseName(ref)
	if err != nil {
		return name, false
	}
	if isBuiltinName(builtin.Prefix + name.Key()) {
		if _, _, err := c.Resolve(ctx, ref); errors.Is(err, errdefs.ErrNotFound) {
			name.Namespace = strings.TrimSuffix(builtin.Prefix, "/")
		}
	}
	return name, isBuiltinName(name.Key())
}

// hiddenBuiltin returns builtin/NAME if ref is a user's template that has the name of a built-in one, and no ready build yet.
func (c *Manager) hiddenBuiltin(ctx context.Context, ref string) (string, bool) {
	t, name, err := c.Resolve(ctx, ref)
	return builtin.Prefix + name.String(), err == nil && isBuiltinName(builtin.Prefix+name.Key()) && !hasReadyBuild(&t)
}

// ResolveOrInstall is ResolveBuild for a caller that wants to use the template. It starts the build of a missing built-in template.
// An installed one stays in use until the user's template of the same name is ready.
func (c *Manager) ResolveOrInstall(ctx context.Context, ref string) (types.Template, types.Build, error) {
	t, b, err := c.ResolveBuild(ctx, ref)
	if err == nil {
		b, err = c.Use(ctx, &t, b)
		return t, b, err
	}
	if hidden, ok := c.hiddenBuiltin(ctx, ref); ok {
		if t, b, err := c.resolveNamed(ctx, hidden); err == nil {
			return t, b, c.checkProducer(ctx, &t, &b)
		}
	}
	name, ok := c.meansBuiltin(ctx, ref)
	if !ok || name.Tag != types.DefaultTag {
		return t, b, err
	}
	from, _ := builtin.Find(name.Alias)
	last, err := c.installOnce(ctx, &from)
	if err != nil {
		return t, b, err
	}
	if last.State == types.BuildReady {
		return c.ResolveBuild(ctx, ref)
	}
	return t, b, errdefs.Unavailablef("template %q is being built for its first use, which takes about %d minutes: %s; "+
		"retry later; an administrator can follow the build, or install the template ahead of time with `cloister template install %[1]s`",
		from.Name, from.Minutes, c.progressOf(ctx, &last))
}

// installOnce returns the ready or running build of a built-in template, and starts one if necessary.
func (c *Manager) installOnce(ctx context.Context, from *builtin.Template) (types.Build, error) {
	c.installing.Lock()
	defer c.installing.Unlock()
	_, last, err := c.Installed(ctx, from.Name)
	switch {
	case err != nil || last.State == types.BuildReady || last.State == types.BuildBuilding:
		return last, err
	case last.State == types.BuildFailed && time.Since(last.FinishedAt) < installBackoff:
		return last, errdefs.Conflictf("the build of template %q failed: %s; an administrator can retry it with `cloister template install %[1]s`", from.Name, last.Error)
	}
	if _, last, err = c.install(ctx, from, InstallSpec{}); err != nil {
		return last, fmt.Errorf("install template %q: %w", from.Name, err)
	}
	return last, nil
}

// progressOf describes a running build for an error message.
func (c *Manager) progressOf(ctx context.Context, b *types.Build) string {
	age := time.Since(b.CreatedAt).Round(time.Second)
	if c.Builds.get(b.ID).preparing() {
		return fmt.Sprintf("it has been queued for %v", age)
	}
	ctx, cancel := context.WithTimeout(ctx, retryAfter)
	defer cancel()
	now, err := c.queryNodes(ctx, &agentv1.GetBuildRequest{BuildId: b.ID, Limit: 1})
	if err != nil {
		return fmt.Sprintf("it started %v ago", age)
	}
	return fmt.Sprintf("%.0f%% done after %v", 100*now.Progress, age)
}

// Installed returns the record and the newest build of a built-in template, or zero values if it was never installed.
func (c *Manager) Installed(ctx context.Context, name string) (types.Template, types.Build, error) {
	t, err := c.findOwn(types.InProject(ctx, ""), builtin.Prefix+name)
	if errors.Is(err, errdefs.ErrNotFound) {
		err = nil
	}
	b, _ := t.Newest()
	return t, b, err
}

// InstallSpec configures the build of a built-in template.
type InstallSpec struct {
	Options   []string
	Resources types.Resources
	Force     bool
	RunEnv    map[string]string
}

// Install builds or rebuilds a built-in template for all projects. If a build is running and the spec is empty, it returns that build. For
// the default template it calls AddTools. Errors: ErrNotFound, ErrConflict if a build is running, and those of BuildTemplate.
func (c *Manager) Install(ctx context.Context, name string, spec InstallSpec) (types.Template, types.Build, error) {
	if name == DefaultTemplate {
		return c.AddTools(ctx, name, spec)
	}
	from, ok := builtin.Find(name)
	if !ok {
		return types.Template{}, types.Build{}, errdefs.NotFoundf("%.80q is not a built-in template; `cloister template install` lists them", name)
	}
	c.installing.Lock()
	defer c.installing.Unlock()
	t, b, err := c.Installed(ctx, from.Name)
	switch {
	case err == nil && b.State != types.BuildBuilding:
		return c.install(ctx, &from, spec)
	case err == nil && (len(spec.Options)+len(spec.RunEnv) > 0 || spec.Force || spec.Resources != types.Resources{}):
		err = errdefs.Conflictf("template %q is being built; wait for build %s or cancel it", from.Name, b.ID)
	}
	return t, b, err
}

func (c *Manager) install(ctx context.Context, from *builtin.Template, spec InstallSpec) (types.Template, types.Build, error) {
	steps, err := from.Steps(spec.Options)
	if err != nil {
		return types.Template{}, types.Build{}, err
	}
	if spec.Resources.MemoryBytes == 0 {
		spec.Resources.MemoryBytes = from.MemoryBytes
	}
	// Other projects wait for this build, so the caller's disconnect must not fail it.
	ctx, cancel := context.WithTimeout(asCluster(context.WithoutCancel(ctx)), 2*c.cluster.Limits.CallDeadline)
	defer cancel()
	return c.BuildTemplate(ctx, BuildSpec{Name: builtin.Prefix + from.Name, Resources: spec.Resources, Recipe: Recipe{
		Sources: builtin.Sources(), By: types.KeyRoot, StartCommand: from.Start, ReadyCommand: from.Ready, Force: spec.Force, RunEnv: spec.RunEnv,
		// An explicit stage excludes older nodes, whose guest agent has neither the interpreter nor the gateway.
		Steps: slices.Insert(steps, 0, recipe.Step{Type: recipe.Stage, Args: []string{recipe.FinalStage}}),
	}})
}

// AddTools rebuilds a Debian-based template of the cluster with Node.js, npm, gcc and make. With Force, it replaces an old default
// template with the current Debian release. Errors: those of BuildTemplate.
func (c *Manager) AddTools(ctx context.Context, name string, spec InstallSpec) (types.Template, types.Build, error) {
	if len(spec.Options) > 0 {
		return types.Template{}, types.Build{}, errdefs.Invalidf("template %s has no options", name)
	}
	r := Recipe{FromTemplate: name, By: types.KeyRoot, Bare: true, Steps: []recipe.Step{builtin.Tools()}, Force: spec.Force, RunEnv: spec.RunEnv}
	if spec.Force && name == DefaultTemplate && c.hasOldBase(ctx) {
		r.FromTemplate, r.Sources = "", []string{builtin.Source}
	}
	return c.BuildTemplate(asCluster(ctx), BuildSpec{Name: name, Resources: spec.Resources, Recipe: r, addsTools: true})
}

// ResumeTools calls AddTools again if that was the template's last build, and it failed or was interrupted. It reports whether such a build
// is now running. Errors: those of AddTools.
func (c *Manager) ResumeTools(ctx context.Context, name string) (building bool, err error) {
	t, _, err := c.Resolve(ctx, name)
	b, _ := t.Newest()
	if err != nil || !b.AddsTools || b.State == types.BuildReady {
		return false, err
	}
	if b.State != types.BuildFailed {
		if c.Builds.get(b.ID).preparing() {
			return true, nil
		}
		if _, err := c.queryNodes(ctx, &agentv1.GetBuildRequest{BuildId: b.ID, Limit: 1}); !errors.Is(err, errdefs.ErrNotFound) {
			return true, nil
		}
		c.abandonBuild(ctx, t.ID, b.ID, errBuildLost)
	}
	_, _, err = c.AddTools(ctx, name, InstallSpec{Resources: b.Resources})
	return err == nil, err
}
