package builder

import (
	"context"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/image/store"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// ResolveImage looks up an image name in its registry.
func (b *Builder) ResolveImage(ctx context.Context, req *agentv1.ResolveImageRequest) (*agentv1.ResolveImageResponse, error) {
	found, err := b.images.Resolve(ctx, image.Request{
		Sources: []string{req.GetSource()}, Username: req.GetRegistryUsername(), Password: req.GetRegistryPassword(), Restrictions: askerOf(req.GetAskedBy()),
		Project: types.Project(req.GetCache()),
	}, req.GetWithLayers())
	if err != nil {
		return nil, err
	}
	resp := &agentv1.ResolveImageResponse{Digest: found.Digest, Manifests: found.Manifests}
	for digest, size := range found.Layers {
		resp.Layers = append(resp.Layers, &agentv1.ImageLayer{Digest: digest, Bytes: size})
	}
	return resp, nil
}

// unpackRatio is a generous estimate of a layer's unpacked size, relative to its download.
const unpackRatio = 4

// EstimatePull reports what a pull of some layers would cost.
func (b *Builder) EstimatePull(_ context.Context, req *agentv1.EstimatePullRequest) (*agentv1.EstimatePullResponse, error) {
	ref, err := name.ParseReference(strings.TrimPrefix(req.GetSource(), imagename.Prefix))
	if err != nil {
		return nil, errdefs.Invalidf("image reference %.300q: %v", req.GetSource(), err)
	}
	var missing, total int64
	for _, l := range req.GetLayers() {
		if total += l.GetBytes(); !b.images.HasLayer(types.Project(req.GetCache()), ref.Context().RegistryStr(), l.GetDigest()) {
			missing += l.GetBytes()
		}
	}
	if b.images.HasReflinks() {
		total /= 10 // the image copies only metadata and small files
	}
	return &agentv1.EstimatePullResponse{DownloadBytes: missing, DiskBytes: unpackRatio * (missing + total)}, nil
}

// layersOf returns the layers that an image was built from. It returns none if they do not include its base.
func layersOf(im *store.Image) (out []*agentv1.ImageLayer) {
	if len(im.Pulled) == 0 {
		return nil
	}
	for _, l := range slices.Concat(im.Pulled, im.Stacked) {
		out = append(out, &agentv1.ImageLayer{Digest: l.Digest, Bytes: l.Bytes})
	}
	return out
}
