package templates

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/templates/builtin"
)

// TemplateRecords stores template records. Template looks one up by the keys of types.Template.FoundBy. UpdateTemplate calls change with
// the latest record, and again after a concurrent write.
type TemplateRecords interface {
	CreateTemplate(ctx context.Context, t types.Template) error
	Template(ctx context.Context, key string) (types.Template, error)
	UpdateTemplate(ctx context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error)
	DeleteTemplate(ctx context.Context, id types.TemplateID) (types.Template, error)
	Templates(ctx context.Context) ([]types.Template, error)
	// RetainedImages returns each project's images whose builds were deleted, with their sizes by digest.
	RetainedImages(ctx context.Context) (map[types.Project]map[string]int64, error)
	PutRetainedImages(ctx context.Context, p types.Project, sizes map[string]int64) error
}

// DefaultTemplate is the template of a sandbox that specifies none.
const DefaultTemplate = "base"

// cache holds resolved templates briefly, so that a burst of creates does not read the store each time. A change through this server is
// visible immediately, and one through another server after cacheTTL.
type cache struct {
	mu      sync.Mutex
	entries map[cacheKey]cacheEntry
	// changes counts invalidations, so that a read that started before one is not cached after it.
	changes uint64
	// writes counts the changes in flight. The store can show their result to other requests before they return.
	writes int
}

// cacheKey is a name or ID with its scope, because a name can resolve differently in each project.
type cacheKey struct {
	scope types.Scope
	key   string
}

type cacheEntry struct {
	template types.Template
	at       time.Time
}

const (
	cacheTTL  = time.Second
	maxCached = 1024
)

func newCache() *cache { return &cache{entries: make(map[cacheKey]cacheEntry)} }

func (g *cache) get(name cacheKey, now time.Time) (t types.Template, changes uint64, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	k, ok := g.entries[name]
	return k.template, g.changes, ok && g.writes == 0 && now.Sub(k.at) < cacheTTL
}

func (g *cache) put(name cacheKey, t types.Template, changes uint64, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if changes != g.changes {
		return
	}
	if len(g.entries) >= maxCached {
		clear(g.entries)
	}
	g.entries[name] = cacheEntry{template: t, at: now}
}

// beginWrite bypasses the cache during a change of a template. done empties it.
func (g *cache) beginWrite() (done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.writes++
	return func() {
		g.invalidate()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.writes--
	}
}

// invalidate empties the cache.
func (g *cache) invalidate() {
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.entries)
	g.changes++
}

// Resolve returns the template for a name or ID in the request's project, ignoring the tag. Errors: ErrInvalid for a malformed name,
// ErrNotFound.
func (c *Manager) Resolve(ctx context.Context, ref string) (types.Template, Name, error) {
	name, err := ParseRef(ref)
	if err != nil {
		return types.Template{}, Name{}, err
	}
	now, look := time.Now(), cacheKey{scope: types.ScopeOf(ctx), key: name.Key()}
	t, changes, ok := c.cache.get(look, now)
	if ok && t.ID != "" {
		return t, name, nil
	}
	if !ok {
		t, err = c.find(ctx, name.Key())
	}
	if ok || errors.Is(err, errdefs.ErrNotFound) {
		if !ok && isBuiltinName(builtin.Prefix+name.Key()) { // every create of a built-in template has this miss
			c.cache.put(look, types.Template{}, changes, now)
		}
		return types.Template{}, Name{}, noTemplate(name.String())
	}
	if err != nil {
		return types.Template{}, Name{}, fmt.Errorf("find template %q: %w", name, err)
	}
	c.cache.put(look, t, changes, now)
	return t, name, nil
}

// resolveNamed is ResolveBuild without the short names of built-in templates.
func (c *Manager) resolveNamed(ctx context.Context, ref string) (types.Template, types.Build, error) {
	t, name, err := c.Resolve(ctx, ref)
	if n, _ := ParseName(ref); errors.Is(err, errdefs.ErrNotFound) && n.Key() == DefaultTemplate { // a new server builds it at startup
		err = errdefs.Unavailablef("template %q is not ready yet: a new cluster builds it when the first node joins; retry in a minute", n)
	}
	if errors.Is(err, errdefs.ErrNotFound) || errors.Is(err, errdefs.ErrInvalid) {
		err = suggestImage(ref, err)
	}
	if err != nil {
		return types.Template{}, types.Build{}, err
	}
	if b, ok := readyBuild(&t, name.Tag); ok {
		return t, b, nil
	}
	// A shared template stays usable until the project's own template of that name has a ready build.
	if t.Project != "" && !hasReadyBuild(&t) && !IsImage(&t) {
		if shared, err := c.findShared(ctx, name.Key()); err == nil {
			if b, ok := readyBuild(&shared, name.Tag); ok {
				return shared, b, nil
			}
		}
	}
	return types.Template{}, types.Build{}, notBuilt(t, name)
}

func hasReadyBuild(t *types.Template) bool {
	return slices.ContainsFunc(t.Builds, func(b types.Build) bool { return b.State == types.BuildReady })
}

// readyBuild returns the build with a tag or an ID, and whether it is ready.
func readyBuild(t *types.Template, tag string) (types.Build, bool) {
	b, ok := t.Tagged(tag)
	if !ok {
		b, ok = t.Build(tag)
	}
	return b, ok && b.State == types.BuildReady
}

// NameFor returns the name by which ref refers to a template. If ref is an ID, it returns the template's primary name.
func NameFor(t types.Template, ref string) string {
	name, err := ParseRef(ref)
	if err != nil {
		return ref
	}
	if name.Key() == string(t.ID) && len(t.Names) > 0 {
		main, err := ParseRef(t.Names[0])
		if err == nil {
			main.Tag = name.Tag
			return main.String()
		}
	}
	return name.String()
}

// notBuilt returns the error that explains why a tag has no ready build.
func notBuilt(t types.Template, name Name) error {
	if b, ok := t.Build(name.Tag); ok { // Harbor follows a build only after this status and "does not exist"
		return errdefs.NotFoundf("the image of template %q does not exist: its build is %s", name, strings.TrimSuffix(b.State+": "+b.Error, ": "))
	}
	newest, any := t.Newest()
	for _, b := range t.Builds {
		if slices.Contains(b.Tags, name.Tag) {
			newest = b
			break
		}
	}
	switch {
	case any && slices.Contains(newest.Tags, name.Tag) && newest.State == types.BuildFailed:
		return errdefs.Conflictf("template %q has no image, because its build failed: %s", name, newest.Error)
	case any && slices.Contains(newest.Tags, name.Tag) && newest.State != types.BuildReady:
		return errdefs.Unavailablef("template %q is being built: try again when build %s is ready", name, newest.ID)
	case len(t.Tags) > 0:
		return noTag(t, name)
	}
	return errdefs.Conflictf("template %q has no image: build it first", name)
}

// maxNamedTags limits the tags listed in an error.
const maxNamedTags = 8

func sortedTags(t types.Template) []string {
	tags := slices.Sorted(maps.Keys(t.Tags))
	if len(tags) > maxNamedTags {
		tags = append(tags[:maxNamedTags], "...")
	}
	return tags
}

// GetTemplate returns a template by name or ID. Errors: ErrInvalid, ErrNotFound.
func (c *Manager) GetTemplate(ctx context.Context, ref string) (types.Template, error) {
	t, _, err := c.Resolve(ctx, ref)
	return t, err
}

// GetUsable returns the template that a create would use for a name and tag, if that create can succeed. Errors: ErrInvalid, ErrNotFound.
func (c *Manager) GetUsable(ctx context.Context, ref string) (types.Template, error) {
	if _, _, err := c.Resolve(ctx, ref); err != nil {
		return types.Template{}, err
	}
	t, b, err := c.ResolveBuild(ctx, ref) // counts as a use, because a create will follow
	if err != nil {
		return types.Template{}, errdefs.NotFoundf("%v", err)
	}
	if c.isOutdated(ctx, &t, &b) {
		return types.Template{}, errdefs.NotFoundf("template %q is outdated: build it again", ref)
	}
	if nodes := c.cluster.Nodes; t.Kind == types.TemplateBuilt && !CanPull(&b) && nodes.NoneHas(func() bool { return c.cluster.Images.Fetchable(b.ImageDigest) }) {
		return types.Template{}, errdefs.NotFoundf("the image of template %q was not found on any ready node", ref)
	}
	return t, nil
}
