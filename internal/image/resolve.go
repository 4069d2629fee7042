package image

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Resolve returns the digest of the manifest that a registry has for the request's only source. Errors: as for Build.
func (s *Store) Resolve(ctx context.Context, req Request) (string, error) {
	if len(req.Sources) != 1 {
		return "", errdefs.Invalidf("%d sources: expected one image reference", len(req.Sources))
	}
	ref, err := name.ParseReference(strings.TrimPrefix(req.Sources[0], "docker://"))
	if err != nil {
		return "", errdefs.Invalidf("image reference %.300q: %v", req.Sources[0], err)
	}
	ctx, watch := s.newWatch(ctx, ref.Context().RegistryStr(), req.Restrictions)
	defer watch.stop()
	options := remoteOptions(ctx, watch, loginOf(req.Restrictions, req.Username, req.Password))
	if head, err := remote.Head(ref, options...); err == nil { // Docker Hub does not count it as a pull
		return head.Digest.String(), nil
	}
	got, err := remote.Get(ref, options...) // some registries omit the digest from a HEAD, whose errors have no message either
	switch err = registryError(ctx, "pull", err); {
	case err == nil:
		return got.Digest.String(), nil
	case !errors.Is(err, errdefs.ErrDenied) || ctx.Err() != nil: // a denial by outbound-hosts cancels ctx
		return "", err
	case req.Username != "":
		return "", fmt.Errorf("%w; the project's credentials are those of %q, and `cloister secret rotate` replaces them", err, req.Username)
	}
	return "", fmt.Errorf("%w; `cloister secret create NAME --registry %s --username USER` stores them for the project", err, ref.Context().RegistryStr())
}
