package servertest

import (
	"context"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// lowDisk requires mu.
func (n *Node) lowDisk() bool { return n.MaxImages > 0 && len(n.imageDigests()) > n.MaxImages }

// Images returns the node's images, sorted.
func (n *Node) Images() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.imageDigests()
}

// ListUnusedImages implements agent.v1. Every image is unused.
func (n *Node) ListUnusedImages(context.Context, *agentv1.ListUnusedImagesRequest) (*agentv1.ListUnusedImagesResponse, error) {
	return &agentv1.ListUnusedImagesResponse{ImageDigests: n.Images()}, nil
}

// EvictImage implements agent.v1. It requests no confirmations, so tests see every mistake of the server.
func (n *Node) EvictImage(_ context.Context, req *agentv1.EvictImageRequest) (*agentv1.EvictImageResponse, error) {
	resp := &agentv1.EvictImageResponse{}
	err := n.command("EvictImage", req.GetImageDigest(), func() error {
		if resp.Evicted = n.lowDisk(); resp.GetEvicted() {
			delete(n.moving.images, req.GetImageDigest())
		}
		resp.LowDisk = n.lowDisk()
		return nil
	})
	return resp, err
}
