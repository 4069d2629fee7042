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
	"github.com/cloister-dev/cloister/internal/server/cluster"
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
			j = p.evictJob()
		}
		j.Node = n.id
		p.add(j)
	}
}

func (p *copyPlan) evictJob() Job {
	return Job{kind: jobEvict, copies: p.wantedCopies(false), tightCopies: p.wantedCopies(true), storable: p.storable()}
}

// yields reports whether a build has only the cluster's default placement, which a node that is nearly full may ignore for it.
func (p *copyPlan) yields(t *types.Template, b *types.Build) bool {
	return t.Placement == nil && (templates.CanPull(b) || p.limits.Bucket) && (p.limits.TemplatePlacement > 0 || templates.IsImage(t))
}

// wantedCopies returns the highest placement of each image. An eviction below it would only cause a prefetch.
func (p *copyPlan) wantedCopies(tight bool) map[string]int {
	copies := map[string]int{}
	for i := range p.templates {
		t := &p.templates[i]
		want := p.wanted(t)
		for _, b := range t.Builds {
			if tight && p.yields(t, &b) {
				continue
			}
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
	if !p.limits.Bucket {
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

// MakeRoom reports whether a node has the disk space for pulls, and first evicts images if evict is set.
// Errors: ErrExhausted if the node is under disk pressure.
func (mg *Migrator) MakeRoom(ctx context.Context, node types.NodeID, bytes int64, evict bool) (fits bool, err error) {
	for again := evict && !mg.cluster.Restoring.Load(); ; {
		unused, err := mg.listUnused(ctx, node, bytes)
		switch {
		case err != nil || !unused.GetTight():
			return err == nil, err
		case !again && unused.GetDiskPressure() != "":
			return false, errdefs.Exhaustedf("no node can build: node %s has %s, and no image to evict", mg.cluster.Nodes.NameOf(node), unused.GetDiskPressure())
		case !again:
			return false, nil
		}
		p := copyPlan{copyView: &copyView{limits: mg.cluster.Limits}}
		if p.templates, err = mg.templates.Select(ctx, templates.UsingAny(mg.cluster.Images.OnNode(node))...); err != nil {
			return false, err
		}
		j := p.evictJob()
		j.Node = node
		if again, err = mg.evictImages(ctx, j, bytes); err != nil {
			return false, err
		}
	}
}

func (mg *Migrator) listUnused(ctx context.Context, node types.NodeID, need int64) (*agentv1.ListUnusedImagesResponse, error) {
	unused, err := cluster.Call(ctx, mg.cluster, node, cluster.AgentClient.ListUnusedImages, &agentv1.ListUnusedImagesRequest{NeedBytes: need})
	if err != nil {
		return nil, fmt.Errorf("node %s: list unused images: %w", node, err)
	}
	return unused, nil
}

// eviction is one pass over the unused images of a node.
type eviction struct {
	*Migrator
	job Job
	// need is the space for pulls, in bytes. tight is from the node's last response.
	need    int64
	tight   bool
	evicted bool
}

// evictImages has a node evict its least recently used images until it has enough space, and reports whether it evicted any. The node
// measures after each image, because one that shares its files frees little. The images that need an upload come last.
func (mg *Migrator) evictImages(ctx context.Context, j Job, need int64) (evicted bool, err error) {
	unlock, err := mg.Replication.evicting.Acquire(ctx, j.Node)
	if err != nil {
		return false, err
	}
	defer unlock()
	until := time.Now().Add(evictFor)
	unused, err := mg.listUnused(ctx, j.Node, need)
	if err != nil {
		return false, err
	}
	e := &eviction{Migrator: mg, job: j, need: need, tight: unused.GetTight()}
	var last []string
	for _, digest := range unused.GetImageDigests() {
		req := e.begin(ctx, digest)
		if _, ok := j.storable[digest]; ok && req == nil && (j.copies[digest] == 0 || e.tight && j.tightCopies[digest] == 0) {
			last = append(last, digest)
		}
		if low, err := e.evictImage(ctx, j.Node, req); !low || time.Now().After(until) {
			return e.evicted, err
		}
	}
	for _, digest := range last {
		if low, err := e.evictToBucket(ctx, j.Node, digest, j.storable[digest]); !low || time.Now().After(until) {
			return e.evicted, err
		}
	}
	return e.evicted, nil
}

// begin returns the request for an image that other nodes or its registry have, or else nil. A template prefers the bucket to its registry.
func (e *eviction) begin(ctx context.Context, digest string) *agentv1.EvictImageRequest {
	copies := e.job.copies[digest]
	_, storable := e.job.storable[digest]
	if fewer := e.job.tightCopies[digest]; e.tight && fewer != copies {
		copies = fewer
		e.Replication.yielded.Store(digest, true)
	}
	if copies < 0 {
		return nil
	}
	req := e.cluster.Images.BeginEviction(e.job.Node, digest, max(1, copies))
	if req != nil || copies > 0 || !e.tight || !e.templates.MayEvictLast(ctx, digest, storable) {
		return req
	}
	if req = e.cluster.Images.BeginEviction(e.job.Node, digest, 0); req != nil {
		req.Pullable = true
	}
	return req
}

// evictImage sends a request of BeginEviction unless it is nil, and reports whether the node is still low on disk space.
func (e *eviction) evictImage(ctx context.Context, node types.NodeID, req *agentv1.EvictImageRequest) (low bool, err error) {
	agent, err := e.cluster.Agent(node)
	if err != nil || req == nil {
		return err == nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, e.cluster.Limits.CallDeadline)
	defer cancel()
	req.NeedBytes = e.need
	resp, err := agent.EvictImage(ctx, req)
	if err != nil { // the image may be gone, so the node counts as a holder only once it lists the image again
		return false, fmt.Errorf("node %s: evict %s: %w", node, req.GetImageDigest(), wire.FromNode(node, err))
	}
	e.cluster.Images.Set(node, req.GetImageDigest(), !resp.GetEvicted())
	e.tight, e.evicted = resp.GetTight(), e.evicted || resp.GetEvicted()
	return e.tight || e.need == 0 && resp.GetLowDisk(), nil
}

// evictToBucket has a node upload an image and then evict it. The node counts as a holder during the upload.
func (e *eviction) evictToBucket(ctx context.Context, node types.NodeID, digest string, build buildRef) (low bool, err error) {
	if !e.cluster.Images.Supplies(node, "", digest) { // other projects must not depend on its upload
		return true, nil
	}
	key, name := e.cluster.CopyKeys(digest)[digest], e.cluster.ImageCopy(digest, build.id)
	_, err = cluster.Send(ctx, e.cluster, node, cluster.AgentClient.StoreImageCopy, &agentv1.StoreImageCopyRequest{ImageDigest: digest, BuildId: build.id, Key: key, Name: name})
	e.cluster.Images.InvalidateListing()
	if err != nil {
		return false, err
	}
	t, err := e.templates.Records.Template(ctx, string(build.template))
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return false, fmt.Errorf("read template %s: %w", build.template, err)
	}
	if _, exists := t.Build(build.id); !exists { // the deletion of its copy may be in flight
		return true, nil
	}
	req := e.cluster.Images.BeginEviction(node, digest, 0)
	if req != nil {
		req.BucketCopy = name
	}
	return e.evictImage(ctx, node, req)
}
