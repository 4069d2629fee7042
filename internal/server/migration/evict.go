package migration

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// evictFor is how long a job starts further evictions. Recoveries may be waiting for its slot.
const evictFor = 10 * time.Second

// evictions plans a job for each node that is low on disk space.
func (p *copyPlan) evictions() {
	var copies map[string]int
	for i := range p.nodes {
		n := &p.nodes[i]
		if !n.ready || !n.lowDisk || p.restoring {
			continue
		}
		if copies == nil {
			copies = p.wantedCopies()
		}
		if !p.add(Job{kind: jobEvict, Node: n.id, copies: copies}) {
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

// evictImages has a node evict its least recently used images that other nodes have, until it has enough space.
func (mg *Migrator) evictImages(ctx context.Context, j Job) error {
	agent, err := mg.cluster.Agent(j.Node)
	if err != nil {
		return err
	}
	until := time.Now().Add(evictFor)
	ctx, cancel := context.WithDeadline(ctx, until.Add(mg.cluster.Limits.CallDeadline))
	defer cancel()
	unused, err := agent.ListUnusedImages(ctx, &agentv1.ListUnusedImagesRequest{})
	if err != nil {
		return fmt.Errorf("node %s: list unused images: %w", j.Node, wire.FromNode(j.Node, err))
	}
	for _, digest := range unused.GetImageDigests() {
		if j.copies[digest] < 0 {
			continue
		}
		req := mg.cluster.Nodes.BeginEviction(j.Node, digest, max(1, j.copies[digest]))
		if req == nil {
			continue
		}
		resp, err := agent.EvictImage(ctx, req)
		if err != nil { // the image may be gone, so the node counts as a holder only once it lists the image again
			return fmt.Errorf("node %s: evict %s: %w", j.Node, digest, wire.FromNode(j.Node, err))
		}
		mg.cluster.Nodes.SetImage(j.Node, digest, !resp.GetEvicted())
		if !resp.GetLowDisk() || time.Now().After(until) {
			break
		}
	}
	return nil
}
