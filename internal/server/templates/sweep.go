package templates

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// baseImageOwner is the template ID under which nodes retain the images of tryBase. It has no record.
const baseImageOwner = "baseimage"

// listImages returns the images that a node stores for templates.
func (c *Manager) listImages(ctx context.Context, node types.NodeID) ([]*agentv1.TemplateImage, error) {
	agent, err := c.cluster.Agent(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CallDeadline)
	defer cancel()
	resp, err := agent.ListTemplateImages(ctx, &agentv1.ListTemplateImagesRequest{})
	if err = wire.FromNode(node, err); err != nil {
		return nil, fmt.Errorf("list the images of node %s: %w", node, err)
	}
	return resp.GetImages(), nil
}

// EachOrphanedImage calls do for each of a node's images that no build uses, and whose templates have no running build. It checks the
// records just before each call.
func (c *Manager) EachOrphanedImage(ctx context.Context, node types.NodeID, do func(*agentv1.TemplateImage) error) error {
	images, err := c.listImages(ctx, node)
	if err != nil {
		return err
	}
	for _, im := range images {
		owners := im.GetTemplateIds()
		if slices.Contains(owners, baseImageOwner) || slices.ContainsFunc(owners, c.pins.has) { // before the records, which a pull writes first
			continue
		}
		needed, err := c.needsImage(ctx, im.GetDigest(), owners...)
		if err != nil {
			return err
		}
		if needed {
			continue
		}
		if err := do(im); err != nil {
			return err
		}
	}
	return nil
}

// SweepImages releases a node's orphaned images. The node deletes each one after its last sandbox and checkpoint.
func (c *Manager) SweepImages(ctx context.Context, node types.NodeID) error {
	swept := map[string]bool{}
	err := c.EachOrphanedImage(ctx, node, func(im *agentv1.TemplateImage) error {
		swept[im.GetDigest()] = true
		for _, id := range im.GetTemplateIds() {
			if err := c.releaseImage(ctx, node, types.TemplateID(id), im.GetDigest()); err != nil {
				return err
			}
		}
		c.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "orphaned image released", cluster.NodeAttr(node), slog.String("image", im.GetDigest()))
		return nil
	})
	if len(swept) == 0 {
		return err
	}
	left, listErr := c.listImages(ctx, node)
	for _, im := range left {
		if swept[im.GetDigest()] { // a new template has built the same image meanwhile
			c.cluster.Images.Set(node, im.GetDigest(), true)
		}
	}
	return errors.Join(err, listErr)
}
