package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// evictFor is how long a job starts further evictions. Recoveries may be waiting for its slot.
const evictFor = 10 * time.Second

// evictions plans a job for each node that is low on disk space.
func (p *copyPlan) evictions() {
	j := Job{kind: jobEvict}
	for i := range p.nodes {
		n := &p.nodes[i]
		if !n.ready || !n.lowDisk || p.restoring {
			continue
		}
		if j.copies == nil {
			j.copies, j.storable = p.wantedCopies(), p.storable()
		}
		if j.Node = n.id; !p.add(j) {
			return
		}
	}
}

// wantedCopies returns the highest placement of each image. An eviction below it would only cause a prefetch.
func (p *copyPlan) wantedCopies() map[string]int {
	copies := map[string]int{}
	for i := range p.templates {
		t := &p.templates[i]
		want := p.wanted(t)
		for _, b := range t.Builds {
			if have := copies[b.ImageDigest]; b.State == types.BuildReady && tagged(t, b.ID) && have >= 0 && (want < 0 || want > have) {
				copies[b.ImageDigest] = want
			}
		}
	}
	return copies
}

// buildRef identifies a build.
type buildRef struct {
	template types.TemplateID
	id       string
}

// storable returns the images whose last copy may be in the bucket, each with a build to name the copy after. The default template stays on
// a node, because downloads of other images reuse its blocks. So does a build whose configuration only its node has.
func (p *copyPlan) storable() map[string]buildRef {
	if !p.limits.Bucket || !p.upgraded {
		return nil
	}
	builds, stays := map[string]buildRef{}, map[string]bool{}
	for _, t := range slices.Backward(p.templates) { // the oldest build is assigned last, so that a new one causes no upload
		for _, b := range t.Builds {
			builds[b.ImageDigest] = buildRef{t.ID, b.ID}
			if t.Project == "" && slices.Contains(t.Names, templates.DefaultTemplate) || b.Config == nil {
				stays[b.ImageDigest] = true
			}
		}
	}
	maps.DeleteFunc(builds, func(digest string, _ buildRef) bool { return stays[digest] })
	return builds
}

// evictImages has a node evict its least recently used images until it has enough space. The images that other nodes have come first,
// because they need no upload.
func (mg *Migrator) evictImages(ctx context.Context, j Job) error {
	agent, err := mg.cluster.Agent(j.Node)
	if err != nil {
		return err
	}
	until := time.Now().Add(evictFor)
	list, cancel := context.WithTimeout(ctx, mg.cluster.Limits.CallDeadline)
	defer cancel()
	unused, err := agent.ListUnusedImages(list, &agentv1.ListUnusedImagesRequest{})
	if err != nil {
		return fmt.Errorf("node %s: list unused images: %w", j.Node, wire.FromNode(j.Node, err))
	}
	var last []string
	for _, digest := range unused.GetImageDigests() {
		if j.copies[digest] < 0 {
			continue
		}
		req := mg.cluster.Nodes.BeginEviction(j.Node, digest, max(1, j.copies[digest]))
		if _, ok := j.storable[digest]; ok && req == nil && j.copies[digest] == 0 {
			last = append(last, digest)
		}
		if low, err := mg.evictImage(ctx, j.Node, req); !low || time.Now().After(until) {
			return err
		}
	}
	for _, digest := range last {
		if low, err := mg.evictToBucket(ctx, j.Node, digest, j.storable[digest]); !low || time.Now().After(until) {
			return err
		}
	}
	return nil
}

// evictImage sends a request of BeginEviction unless it is nil, and reports whether the node is still low on disk space.
func (mg *Migrator) evictImage(ctx context.Context, node types.NodeID, req *agentv1.EvictImageRequest) (low bool, err error) {
	agent, err := mg.cluster.Agent(node)
	if err != nil || req == nil {
		return err == nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, mg.cluster.Limits.CallDeadline)
	defer cancel()
	resp, err := agent.EvictImage(ctx, req)
	if err != nil { // the image may be gone, so the node counts as a holder only once it lists the image again
		return false, fmt.Errorf("node %s: evict %s: %w", node, req.GetImageDigest(), wire.FromNode(node, err))
	}
	mg.cluster.Nodes.SetImage(node, req.GetImageDigest(), !resp.GetEvicted())
	return resp.GetLowDisk(), nil
}

// evictToBucket has a node upload an image and then evict it. The node counts as a holder during the upload.
func (mg *Migrator) evictToBucket(ctx context.Context, node types.NodeID, digest string, build buildRef) (low bool, err error) {
	agent, err := mg.cluster.Agent(node)
	if err != nil {
		return false, err
	}
	key := mg.cluster.CopyKeys(digest)[digest]
	_, err = agent.StoreImageCopy(ctx, &agentv1.StoreImageCopyRequest{ImageDigest: digest, BuildId: build.id, Key: key})
	mg.cluster.Nodes.InvalidateBucketImages()
	if err != nil {
		return false, wire.FromNode(node, err)
	}
	t, err := mg.templates.Records.Template(ctx, string(build.template))
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return false, fmt.Errorf("read template %s: %w", build.template, err)
	}
	if _, exists := t.Build(build.id); !exists { // the deletion of its copy may be in flight
		return true, nil
	}
	req := mg.cluster.Nodes.BeginEviction(node, digest, 0)
	if req != nil {
		req.BucketCopy = wire.ImageCopy(digest, key, build.id)
	}
	return mg.evictImage(ctx, node, req)
}
