package image

import (
	"context"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

// Resolve looks up the request's only source in its registry. See registry.Client.Resolve.
func (s *Store) Resolve(ctx context.Context, req Request, withLayers bool) (registry.Resolved, error) {
	if len(req.Sources) != 1 {
		return registry.Resolved{}, errdefs.Invalidf("%d sources: expected one image reference", len(req.Sources))
	}
	return s.registries.Resolve(ctx, req.Sources[0], req.forRegistry(), withLayers)
}

func (r Request) forRegistry() registry.Request {
	return registry.Request{Project: r.Project, Username: r.Username, Password: r.Password, Manifests: r.Manifests, Restrictions: r.Restrictions}
}

func (b *build) fromRegistry(ctx context.Context) error {
	ref, err := name.ParseReference(b.source.Ref)
	if err != nil {
		return errdefs.Invalidf("image reference %q: %v", b.source.Ref, err)
	}
	notify := func(message string) { b.report(Progress{Step: "pull", Message: message}) }
	return b.store.registries.Pull(ctx, ref, b.req.forRegistry(), notify, func(ctx context.Context, img v1.Image) error {
		b.tree = tree.New(b.store.cfg.Limits) // a mirror may have failed halfway
		if digest, err := img.Digest(); err == nil {
			b.image.Resolved = ref.Context().Name() + "@" + digest.String()
		}
		c, err := fromV1(img)
		if err != nil {
			return err
		}
		c.registry = ref.Context().RegistryStr()
		return b.unpack(ctx, c)
	})
}

func fromV1(img v1.Image) (*container, error) {
	config, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	layers, err := img.Layers()
	if err != nil {
		return nil, err
	}
	c := &container{config: config}
	for _, l := range layers {
		size, err := l.Size()
		if err != nil {
			return nil, err
		}
		digest, err := l.Digest()
		if err != nil {
			return nil, err
		}
		exists := func() (bool, error) { return partial.Exists(l) }
		c.layers = append(c.layers, layer{size: size, open: l.Compressed, digest: digest.String(), exists: exists})
	}
	return c, nil
}
