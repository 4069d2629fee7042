package agent

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// RemoveTemplate drops a template's reference to an image. The image is deleted once no other template, sandbox or checkpoint needs it.
func (a *Agent) RemoveTemplate(ctx context.Context, req *agentv1.RemoveTemplateRequest) (*agentv1.RemoveTemplateResponse, error) {
	template, digest := types.TemplateID(req.GetTemplateId()), req.GetImageDigest()
	if !store.IsDigest(digest) {
		return nil, errdefs.Invalidf("image digest %.80q: expected sha256: and 64 hex digits", digest)
	}
	removed, err := a.artifacts.ReleaseImage(ctx, template, digest)
	if err != nil {
		return nil, fmt.Errorf("remove template %.80q: %w", req.GetTemplateId(), err)
	}
	a.pools.markStale(func(k poolKey, of types.TemplateID) bool { return k.Digest == digest && (of == template || removed) })
	if !removed {
		return &agentv1.RemoveTemplateResponse{}, nil
	}
	a.artifacts.FreeImage(ctx, digest)
	a.wakeReconciler()
	return &agentv1.RemoveTemplateResponse{}, nil
}

// ListTemplateImages returns the images that the node stores for templates.
func (a *Agent) ListTemplateImages(ctx context.Context, _ *agentv1.ListTemplateImagesRequest) (*agentv1.ListTemplateImagesResponse, error) {
	known, err := a.journal.Images(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the images of templates: %w", err)
	}
	resp := &agentv1.ListTemplateImagesResponse{}
	for _, im := range known {
		var ids []string
		for _, id := range im.Templates {
			ids = append(ids, string(id))
		}
		if len(ids) > 0 {
			resp.Images = append(resp.Images, &agentv1.TemplateImage{Digest: im.Digest, TemplateIds: ids})
		}
	}
	return resp, nil
}

// artifactUsers tells package artifacts what the node's sandboxes use.
type artifactUsers struct{ registry *registry }

// Images returns the image of each sandbox that has not stopped.
func (u artifactUsers) Images() (digests []string) {
	for _, in := range u.registry.instances() {
		if r := in.record(); !r.State.Ended() {
			digests = append(digests, r.ImageDigest)
		}
	}
	return digests
}

// Checkpoints returns the sandbox of each pause checkpoint and recovery point.
func (u artifactUsers) Checkpoints() map[string]types.SandboxID {
	owners := map[string]types.SandboxID{}
	for _, in := range u.registry.instances() {
		r := in.record()
		owners[r.Checkpoint], owners[r.RecoveryPoint.Checkpoint] = in.id, in.id
	}
	return owners
}
