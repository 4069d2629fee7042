package servertest

import (
	"context"
	"maps"
	"strings"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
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
func (n *Node) ListUnusedImages(_ context.Context, req *agentv1.ListUnusedImagesRequest) (*agentv1.ListUnusedImagesResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &agentv1.ListUnusedImagesResponse{ImageDigests: n.imageDigests(), Tight: n.lowDisk() && req.GetNeedBytes() > 0}, nil
}

// EvictImage implements agent.v1. It requests no confirmations, so tests see every mistake of the server.
func (n *Node) EvictImage(_ context.Context, req *agentv1.EvictImageRequest) (*agentv1.EvictImageResponse, error) {
	resp := &agentv1.EvictImageResponse{}
	err := n.command("EvictImage", req.GetImageDigest(), func() error {
		if resp.Evicted = n.lowDisk(); resp.GetEvicted() {
			delete(n.builds.refs, req.GetImageDigest())
			delete(n.moving.images, req.GetImageDigest())
		}
		resp.LowDisk = n.lowDisk()
		return nil
	})
	return resp, err
}

// ImageCopies returns the copies of images in the fake bucket.
func (a *Agents) ImageCopies() map[string]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.imageCopies)
}

// SetImageCopy adds a copy to the fake bucket, or removes it.
func (a *Agents) SetImageCopy(name string, exists bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.imageCopies == nil {
		a.imageCopies = map[string]bool{}
	}
	if a.imageCopies[name] = true; !exists {
		delete(a.imageCopies, name)
	}
}

func (a *Agents) hasImageCopy(digest string, keys map[string][]byte) bool {
	for name := range a.ImageCopies() {
		if strings.HasPrefix(name, wire.ImageCopy(digest, keys[digest], "")) || strings.HasPrefix(name, wire.ImageAlias(keys[digest])) {
			return true
		}
	}
	return false
}

// StoreImageCopy implements agent.v1.
func (n *Node) StoreImageCopy(_ context.Context, req *agentv1.StoreImageCopyRequest) (*agentv1.StoreImageCopyResponse, error) {
	return &agentv1.StoreImageCopyResponse{}, n.command("StoreImageCopy", req.GetImageDigest(), func() error {
		n.moving.agents.SetImageCopy(req.GetName(), true)
		return nil
	})
}

// ListImageCopies implements agent.v1.
func (n *Node) ListImageCopies(context.Context, *agentv1.ListImageCopiesRequest) (*agentv1.ListImageCopiesResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &agentv1.ListImageCopiesResponse{Copies: n.moving.agents.ImageCopies()}, n.err
}

// RemoveImageCopy implements agent.v1.
func (n *Node) RemoveImageCopy(_ context.Context, req *agentv1.RemoveImageCopyRequest) (*agentv1.RemoveImageCopyResponse, error) {
	return &agentv1.RemoveImageCopyResponse{}, n.command("RemoveImageCopy", req.GetName(), func() error {
		n.moving.agents.SetImageCopy(req.GetName(), false)
		return nil
	})
}
