package agent

import (
	"cmp"
	"context"
	"fmt"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// StoreImageCopy writes an image to the bucket, so that the node can evict it.
func (a *Agent) StoreImageCopy(ctx context.Context, req *agentv1.StoreImageCopyRequest) (*agentv1.StoreImageCopyResponse, error) {
	name := cmp.Or(req.GetName(), wire.ImageCopy(req.GetImageDigest(), req.GetKey(), req.GetBuildId()))
	if err := a.artifacts.Transfers.StoreCopy(ctx, req.GetImageDigest(), name, req.GetKey()); err != nil {
		return nil, fmt.Errorf("store image %.80s: %w", req.GetImageDigest(), err)
	}
	return &agentv1.StoreImageCopyResponse{}, nil
}

// ListImageCopies returns the copies that any node has written with StoreImageCopy.
func (a *Agent) ListImageCopies(ctx context.Context, _ *agentv1.ListImageCopiesRequest) (*agentv1.ListImageCopiesResponse, error) {
	copies, err := a.artifacts.Transfers.ListCopies(ctx)
	if err != nil {
		return nil, err
	}
	return &agentv1.ListImageCopiesResponse{Copies: copies}, nil
}

// RemoveImageCopy deletes a copy from the bucket.
func (a *Agent) RemoveImageCopy(ctx context.Context, req *agentv1.RemoveImageCopyRequest) (*agentv1.RemoveImageCopyResponse, error) {
	if err := a.artifacts.Transfers.RemoveCopy(ctx, req.GetName()); err != nil {
		return nil, err
	}
	return &agentv1.RemoveImageCopyResponse{}, nil
}
