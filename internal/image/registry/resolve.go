package registry

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// Resolved describes an image in its registry.
type Resolved struct {
	// Digest is that of the manifest or index.
	Digest string
	// Layers has the compressed size of each layer by digest. Manifests is the value for Request.Manifests.
	Layers    map[string]int64
	Manifests map[string][]byte
}

// Resolve looks up an image reference. Without withLayers, it returns only the digest, which Docker Hub does not count as a pull.
// Errors: as for Pull.
func (c *Client) Resolve(ctx context.Context, source string, req Request, withLayers bool) (out Resolved, err error) {
	ref, err := parseReference(source)
	if err != nil {
		return out, err
	}
	blocked := false
	err = c.withRegistry(ctx, ref, pullSpec{req, lookupWait, func(string) {}}, func(ctx context.Context, from *session) (err error) {
		out, err = from.resolve(withLayers)
		blocked = ctx.Err() != nil // a denial by outbound-hosts cancels ctx
		return err
	})
	switch {
	case !errors.Is(err, errdefs.ErrDenied) || blocked:
		return out, err
	case req.Username != "":
		return out, fmt.Errorf("%w; the project's credentials are those of %q, and `cloister secret rotate` replaces them", err, req.Username)
	}
	return out, fmt.Errorf("%w; `cloister secret create NAME --registry %s --username USER` stores them for the project", err, ref.Context().RegistryStr())
}

func parseReference(source string) (name.Reference, error) {
	ref, err := name.ParseReference(strings.TrimPrefix(source, imagename.Prefix))
	if err != nil {
		return nil, errdefs.Invalidf("image reference %.300q: %v", source, err)
	}
	return ref, nil
}

func (s *session) resolve(withLayers bool) (Resolved, error) {
	if withLayers {
		s.retries.manifests = map[string][]byte{}
	} else if head, err := remote.Head(s.ref, s.options...); err == nil {
		return Resolved{Digest: head.Digest.String()}, nil
	}
	got, err := remote.Get(s.ref, s.options...) // some registries omit the digest from a HEAD, whose errors have no message either
	if err != nil {
		return Resolved{}, err
	}
	out := Resolved{Digest: got.Digest.String(), Layers: map[string]int64{}, Manifests: s.retries.manifests}
	if !withLayers {
		return out, nil
	}
	img, err := got.Image()
	if err != nil {
		return out, err
	}
	manifest, err := img.Manifest()
	if err != nil {
		return out, err
	}
	const maxLayers = 256
	for _, l := range manifest.Layers[:min(len(manifest.Layers), maxLayers)] {
		out.Layers[l.Digest.String()] = min(max(l.Size, 0), 1<<40)
	}
	return out, nil
}
