package templates

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// IsImage reports whether a template caches an image name. Its only name is that one, which ParseName rejects for any other template.
func IsImage(t *types.Template) bool { return len(t.Names) == 1 && imagename.Has(t.Names[0]) }

// withLogin adds the project's stored credentials to a recipe that has none. A node sends them to every source, so there must be only one.
func (c *Manager) withLogin(t *types.Template, r Recipe) Recipe {
	if len(r.Sources) != 1 || r.RegistryUsername+r.RegistryPassword != "" || belongsToCluster(t) {
		return r
	}
	if imagename.Has(strings.TrimPrefix(r.Sources[0], imagename.Prefix)) { // a node reads any other spelling of the prefix as a host
		return r
	}
	if image, err := imagename.Parse(r.Sources[0]); err == nil {
		r.RegistryUsername, r.RegistryPassword = c.RegistryLogin(t.Project, image.Registry)
	}
	return r
}

// LookUpImage has a node ask the registry for the digest of an image, under the rules of a build by the role.
// Errors: ErrNotFound, ErrDenied, ErrUnavailable, ErrExhausted for a rate limit, ErrUnsupported for a node before 0.4.
func (c *Manager) LookUpImage(ctx context.Context, image imagename.Name, by types.KeyRole) (string, error) {
	project := types.ScopeOf(ctx).Project()
	msg := &agentv1.BuildRequest{Sources: []string{image.String()}, Cache: string(project), AskedBy: wireRole(by)}
	msg.RegistryUsername, msg.RegistryPassword = c.RegistryLogin(project, image.Registry)
	resp, err := c.resolveSource(ctx, msg, false)
	return resp.GetDigest(), err
}

// ImageBuild is a pull of an image name.
type ImageBuild struct {
	Image, Source imagename.Name
	By            types.KeyRole
	Mode          types.ImageMode
	Tags          []string
}

// BuildImage starts building the template of an image name. Errors: those of BuildTemplate.
func (c *Manager) BuildImage(ctx context.Context, pull ImageBuild) (types.Template, types.Build, error) {
	b := types.Build{ID: NewBuildID(), State: types.BuildWaiting, Tags: pull.Tags, CreatedAt: time.Now().UTC()}
	t, err := c.announce(ctx, Name{Alias: pull.Image.String(), Tag: types.DefaultTag}, b, c.defaultSize(false))
	if err != nil {
		return t, b, err
	}
	started, build, err := c.StartBuild(ctx, string(t.ID), b.ID, Recipe{Sources: []string{pull.Source.String()}, By: pull.By, Bare: true, Mode: pull.Mode})
	if err != nil {
		c.abandonBuild(ctx, t.ID, b.ID, err)
	}
	return started, build, err
}

// TouchImage records the last use of an image's template as its UpdatedAt, and frees the ready builds that were replaced before a time.
func (c *Manager) TouchImage(ctx context.Context, id types.TemplateID, used, replacedBefore time.Time) error {
	_, err := c.changeTemplate(ctx, id, func(t *types.Template) error {
		if used.After(t.UpdatedAt) {
			t.UpdatedAt = used.UTC()
		}
		t.Builds = slices.DeleteFunc(t.Builds, func(b types.Build) bool { return IsReplaced(t, &b, replacedBefore) })
		return nil
	})
	return err
}

// IsReplaced reports whether a ready build has no tag, and no tag of its template has moved since a time.
func IsReplaced(t *types.Template, b *types.Build, since time.Time) bool {
	for _, tag := range t.Tags {
		if tag.BuildID == b.ID || tag.At.After(since) {
			return false
		}
	}
	return b.State == types.BuildReady
}
