package templates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// isDefault reports whether t is the default template, which applies in every project that has no template of that name.
func isDefault(t *types.Template) bool {
	return t.Project == "" && slices.Contains(t.Names, DefaultTemplate)
}

// isShared reports whether a template can be used in every project.
func isShared(t *types.Template) bool { return t.Public || belongsToCluster(t) }

// belongsToCluster reports whether t is the default template or a built-in one. Only administrators change those, and no quota counts them.
func belongsToCluster(t *types.Template) bool {
	return isDefault(t) || t.Project == "" && slices.ContainsFunc(t.Names, isBuiltinName)
}

// MayStore reports whether a node with a dedication may store a template: one of its own projects, or a built one that all projects can use.
func MayStore(node types.Dedication, t *types.Template) bool {
	return node.Serves(t.Project) || t.Kind == types.TemplateBuilt && (t.Public || belongsToCluster(t))
}

// find resolves a name or ID for a request. It prefers the request's project, and falls back to a template that another project shares,
// redacted by asShared. Errors: ErrNotFound.
func (ts *templates) find(ctx context.Context, key string) (types.Template, error) {
	if imagename.Has(key) { // no other project decides what an image name starts
		return ts.Records.Template(ctx, types.ScopeOf(ctx).Project().NameKey(key))
	}
	t, err := ts.lookup(ctx, key)
	switch {
	case err == nil && types.ScopeOf(ctx).Sees(t.Project):
		return t, nil
	case err == nil && isShared(&t):
		return asShared(t), nil
	case err != nil && !errors.Is(err, errdefs.ErrNotFound):
		return types.Template{}, err
	}
	return ts.findShared(ctx, key)
}

// findShared returns the shared template with a name. It prefers the project "default", and then the oldest template, so that a newer one
// cannot hijack the name. Errors: ErrNotFound.
func (ts *templates) findShared(ctx context.Context, key string) (types.Template, error) {
	all, err := ts.Select(ctx, sharedAs(key))
	if err != nil {
		return types.Template{}, err
	}
	if len(all) == 0 {
		return types.Template{}, noTemplate(key)
	}
	if i := slices.IndexFunc(all, func(t types.Template) bool { return t.Project == "" }); i >= 0 {
		return asShared(all[i]), nil
	}
	return asShared(all[0]), nil
}

// findOwn resolves a name or ID within the request's project. Errors: ErrNotFound.
func (ts *templates) findOwn(ctx context.Context, key string) (types.Template, error) {
	if imagename.Has(key) {
		return ts.find(ctx, key)
	}
	t, err := ts.lookup(ctx, key)
	if err == nil && !types.ScopeOf(ctx).Sees(t.Project) {
		return types.Template{}, noTemplate(key)
	}
	return t, err
}

// lookup tries key as a name in the request's project, then as an ID or a name in the project "default". It does not check access.
func (ts *templates) lookup(ctx context.Context, key string) (types.Template, error) {
	t, err := ts.Records.Template(ctx, types.ScopeOf(ctx).Project().NameKey(key))
	if !errors.Is(err, errdefs.ErrNotFound) {
		return t, err
	}
	return ts.Records.Template(ctx, key)
}

// noTemplate and noTag have both phrases by which frameworks recognize a missing template.
func noTemplate(key string) error {
	return errdefs.NotFoundf("not found: template %q does not exist", key)
}

// suggestImage adds a hint to the error for a missing template whose name looks like that of an image.
func suggestImage(ref string, err error) error {
	if _, invalid := imagename.Parse(ref); invalid != nil || imagename.Has(ref) || !strings.ContainsAny(ref, ":/") || strings.HasSuffix(ref, ":"+types.DefaultTag) {
		return err
	}
	return fmt.Errorf("%w; for the image of that name, use %s%s", err, imagename.Prefix, strings.TrimSpace(ref))
}

func noTag(t types.Template, name Name) error {
	return fmt.Errorf("%w with the tag %s: its tags are %s", noTemplate(name.String()), name.Tag, strings.Join(sortedTags(t), ", "))
}

// asShared redacts a template for other projects. It removes builds that are not ready, and sandbox IDs, which give access to open ports.
func asShared(t types.Template) types.Template {
	t.SourceSandbox, t.Retired = "", nil
	if t.PublicByID {
		t.Names = []string{}
	}
	t.Builds = slices.DeleteFunc(slices.Clone(t.Builds), func(b types.Build) bool { return b.State != types.BuildReady })
	if t.Kind == types.TemplateSnapshot {
		for i := range t.Builds {
			t.Builds[i].Source = ""
		}
	}
	return t
}

// OwnTemplates returns the templates of the request's project, oldest first.
func (ts *templates) OwnTemplates(ctx context.Context) ([]types.Template, error) {
	return ts.list(ctx, VisibleIn(types.ScopeOf(ctx)))
}

// ListTemplates returns the templates that the request's project owns or that others share, oldest first.
func (ts *templates) ListTemplates(ctx context.Context) ([]types.Template, error) {
	scope := types.ScopeOf(ctx)
	all, err := ts.list(ctx, VisibleIn(scope), With(traitShared))
	for i := range all {
		if !scope.Sees(all[i].Project) {
			all[i] = asShared(all[i])
		}
	}
	return all, err
}

func (ts *templates) list(ctx context.Context, keys ...Key) ([]types.Template, error) {
	all, err := ts.Select(ctx, keys...)
	if err != nil {
		return nil, fmt.Errorf("list templates: %w", err)
	}
	for i := range all {
		all[i].Builds = slices.Clone(all[i].Builds) // the caller may filter them
	}
	return all, nil
}

// checkOwner rejects changes to a template that another project shares. Errors: ErrDenied.
func checkOwner(ctx context.Context, t *types.Template) error {
	if types.ScopeOf(ctx).Sees(t.Project) {
		return nil
	}
	return errdefs.Deniedf("template %q is shared by the project %s and only that project can change it; build your own from it, or under the same name", NameFor(*t, string(t.ID)), t.Project)
}
