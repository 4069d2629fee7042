package templates

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// keptBuilds is how many finished builds without a tag a template retains. That is enough to roll back, and to see why recent builds
// failed.
const keptBuilds = 3

// changeTemplate updates a template of the request's project. It also trims old builds, and frees the images and checkpoints that only they
// used.
func (ts *templates) changeTemplate(
	ctx context.Context, id types.TemplateID, change func(*types.Template) error,
) (types.Template, error) {
	var dropped []types.Build
	written := ts.cache.beginWrite()
	t, err := ts.Records.UpdateTemplate(ctx, id, func(t *types.Template) error {
		if err := checkOwner(ctx, t); err != nil {
			return err
		}
		before := slices.Clone(t.Builds)
		if err := change(t); err != nil {
			return err
		}
		dropped = ts.trimBuilds(t, before)
		return nil
	})
	written()
	if err == nil {
		ts.freeBuilds(ctx, id, dropped)
	}
	return t, err
}

// trimBuilds retires untagged builds beyond keptBuilds, and returns the builds in before that the template no longer has.
func (ts *templates) trimBuilds(t *types.Template, before []types.Build) []types.Build {
	tagged := make(map[string]bool, len(t.Tags))
	for _, tag := range t.Tags {
		tagged[tag.BuildID] = true
	}
	others := 0
	var surplus []types.Build
	t.Builds = slices.DeleteFunc(t.Builds, func(b types.Build) bool {
		if tagged[b.ID] || b.State == types.BuildWaiting || b.State == types.BuildBuilding {
			return false
		}
		if others++; others <= keptBuilds || ts.pins.has(b.ID) {
			return false
		}
		surplus = append(surplus, b)
		return true
	})
	retire(t, surplus, time.Now())
	return slices.DeleteFunc(before, func(b types.Build) bool {
		_, kept := t.Build(b.ID)
		return kept
	})
}

// freeBuilds removes from the nodes what only these deleted builds used. It is best effort: a later sweep removes the
// rest. Images stay until the template's running builds have ended, because a build can produce the same image.
func (ts *templates) freeBuilds(ctx context.Context, id types.TemplateID, builds []types.Build) {
	ts.unfreed.mu.Lock()
	for _, b := range builds {
		if b.ImageDigest != "" && !slices.Contains(ts.unfreed.images[id], b.ImageDigest) {
			ts.unfreed.images[id] = append(ts.unfreed.images[id], b.ImageDigest)
		}
	}
	ts.unfreed.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ts.cluster.Limits.CallDeadline)
	defer cancel()
	for _, b := range builds {
		if b.Checkpoint != "" {
			ts.freeCheckpoint(ctx, b.ID)
		}
	}
	unused, err := ts.takeUnused(ctx, id)
	if err != nil {
		ts.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "builds not freed", slog.String("template_id", string(id)), cluster.ErrAttr(err))
	}
	for _, digest := range unused {
		ts.freeImage(ctx, id, digest)
	}
}

// FreeIfDeleted frees a build that was deleted while a node was fetching it.
func (c *Manager) FreeIfDeleted(ctx context.Context, id types.TemplateID, b types.Build) {
	t, err := c.Records.Template(ctx, string(id))
	if _, exists := t.Build(b.ID); !exists && (err == nil || errors.Is(err, errdefs.ErrNotFound)) {
		c.freeBuilds(ctx, id, []types.Build{b})
	}
}

// unfreed has the images of each template's deleted builds, until they are removed from the nodes.
type unfreed struct {
	mu     sync.Mutex
	images map[types.TemplateID][]string
}

// takeUnused returns the unfreed images of a template that no build uses, or none while the template has a running build.
func (ts *templates) takeUnused(ctx context.Context, id types.TemplateID) ([]string, error) {
	ts.unfreed.mu.Lock()
	digests := slices.Clone(ts.unfreed.images[id])
	ts.unfreed.mu.Unlock()
	if len(digests) == 0 {
		return nil, nil
	}
	var building bool
	var unused []string
	err := ts.metered.query(ctx, func(x *index) {
		building = isBuilding(x.byID[id])
		unused = slices.DeleteFunc(slices.Clone(digests), func(digest string) bool { return len(x.byKey[Using(digest)]) > 0 })
	})
	if err != nil || building {
		return nil, err
	}
	ts.unfreed.mu.Lock()
	defer ts.unfreed.mu.Unlock()
	ts.unfreed.images[id] = slices.DeleteFunc(ts.unfreed.images[id], func(digest string) bool { return slices.Contains(digests, digest) })
	if len(ts.unfreed.images[id]) == 0 {
		delete(ts.unfreed.images, id)
	}
	return unused, nil
}

func (ts *templates) freeImage(ctx context.Context, id types.TemplateID, digest string) {
	for _, node := range ts.cluster.Images.Holders(digest) {
		if err := ts.releaseImage(ctx, node, id, digest); err != nil {
			ts.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "template image not removed", cluster.NodeAttr(node), cluster.ErrAttr(err))
		}
	}
}

// releaseImage drops a template's reference to an image on a node.
func (ts *templates) releaseImage(ctx context.Context, node types.NodeID, id types.TemplateID, digest string) error {
	agent, err := ts.cluster.Agent(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ts.cluster.Limits.CallDeadline)
	defer cancel()
	if _, err := agent.RemoveTemplate(ctx, &agentv1.RemoveTemplateRequest{TemplateId: string(id), ImageDigest: digest}); err != nil {
		return wire.FromNode(node, err)
	}
	ts.cluster.Images.Set(node, digest, false)
	return nil
}

// freeCheckpoint removes a checkpoint from every node that may have it.
func (ts *templates) freeCheckpoint(ctx context.Context, build string) {
	for _, node := range ts.cluster.Images.Holders(build) {
		agent, err := ts.cluster.Agent(node)
		if err != nil {
			continue
		}
		_, err = agent.RemoveCheckpoint(ctx, &agentv1.RemoveCheckpointRequest{CheckpointId: build})
		if err = wire.FromNode(node, err); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			ts.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "checkpoint not removed", cluster.NodeAttr(node), slog.String("build_id", build), cluster.ErrAttr(err))
			continue
		}
		ts.cluster.Images.Set(node, build, false)
	}
}
