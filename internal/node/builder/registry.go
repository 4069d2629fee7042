package builder

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// ResolveImage looks up an image name in its registry.
func (b *Builder) ResolveImage(ctx context.Context, req *agentv1.ResolveImageRequest) (*agentv1.ResolveImageResponse, error) {
	found, err := b.images.Resolve(ctx, image.Request{
		Sources: []string{req.GetSource()}, Username: req.GetRegistryUsername(), Password: req.GetRegistryPassword(), Restrictions: askerOf(req.GetAskedBy()),
		Project: types.Project(req.GetCache()),
	}, req.GetWithLayers())
	if err != nil {
		return nil, wire.ToConnectError(err)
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
	resp := &agentv1.EstimatePullResponse{}
	for _, l := range req.GetLayers() {
		resp.DownloadBytes += l.GetBytes()
		resp.DiskBytes += unpackRatio * l.GetBytes()
	}
	return resp, nil
}
