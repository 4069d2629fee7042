package cluster

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// maxPeers limits the peers that a node is given to fetch from.
const maxPeers = 4

// ImageTable tracks which nodes have each image and checkpoint, and which images the bucket has. The node table's mu guards it, because
// the scheduler must see both tables in one state.
type ImageTable struct {
	nodes *NodeTable
	// holders maps an image or checkpoint to the nodes that have it, in any state.
	holders   map[string]map[types.NodeID]struct{}
	bucket    BucketImages
	audiences func(what string) []types.Dedication
}

// Set records whether a node has an image.
func (t *ImageTable) Set(id types.NodeID, digest string, there bool) {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	t.set(id, digest, there)
}

// set is Set for callers that hold mu.
func (t *ImageTable) set(id types.NodeID, digest string, there bool) {
	i, ok := t.nodes.at[id]
	if _, has := t.holders[digest][id]; !ok || digest == "" || has == there {
		return
	}
	images := maps.Clone(t.nodes.views[i].Images) // decisions may still refer to the old one
	if images == nil {
		images = make(map[string]struct{})
	}
	if there {
		images[digest] = struct{}{}
	} else {
		delete(images, digest)
	}
	t.updateHolders(id, t.nodes.views[i].Images, images)
	t.nodes.views[i].Images = images
}

// updateHolders updates holders after a node's images changed. It requires mu.
func (t *ImageTable) updateHolders(id types.NodeID, before, after map[string]struct{}) {
	for what := range before {
		if _, ok := after[what]; ok {
			continue
		}
		if delete(t.holders[what], id); len(t.holders[what]) == 0 {
			delete(t.holders, what)
		}
	}
	for what := range after {
		nodes := t.holders[what]
		if nodes == nil {
			nodes = make(map[types.NodeID]struct{})
			t.holders[what] = nodes
		}
		nodes[id] = struct{}{}
	}
}

// OnNode returns the images and checkpoints that a node has.
func (t *ImageTable) OnNode(id types.NodeID) map[string]struct{} {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	if i, ok := t.nodes.at[id]; ok {
		return maps.Clone(t.nodes.views[i].Images)
	}
	return nil
}

// Holders returns the ready nodes, including cordoned ones, that have an image or checkpoint, sorted by ID.
func (t *ImageTable) Holders(what string) []types.NodeID {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	var out []types.NodeID
	for id := range t.holders[what] {
		if t.nodes.members[id].state == types.NodeReady {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// Lacks reports whether a node would have to fetch an image or checkpoint.
func (t *ImageTable) Lacks(id types.NodeID, what string) bool {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	if what == "" {
		return false
	}
	_, has := t.holders[what][id]
	return !has
}

// Fetchable reports whether a ready node has an image or checkpoint, or the bucket may have the image.
func (t *ImageTable) Fetchable(what string) bool {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	return t.fetchable(what)
}

// fetchable is Fetchable for callers that hold mu.
func (t *ImageTable) fetchable(what string) bool {
	for id := range t.holders[what] {
		if t.nodes.members[id].state == types.NodeReady {
			return true
		}
	}
	return t.mayBeInBucket(what)
}

// Peers returns the nodes that a node can fetch an image or checkpoint from. Dialable and less loaded nodes come first.
func (t *ImageTable) Peers(to types.NodeID, what string) []*agentv1.Peer {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	sources := t.sourcesFor(to, what)
	if len(sources) == 0 {
		sources = t.ownersOf(to, what)
	}
	return asPeers(sources, maxPeers)
}

// BeginEviction returns the request to evict an image that a node has reported as unused. It returns nil unless the given number of other
// nodes have the image and are neither cordoned nor unreachable. With a request, the node no longer counts as a holder, so that no drain,
// create or other eviction relies on its copy.
func (t *ImageTable) BeginEviction(id types.NodeID, digest string, copies int) *agentv1.EvictImageRequest {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	others := slices.DeleteFunc(t.sourcesFor(id, digest), func(m *nodeEntry) bool { return m.settings.Cordoned })
	stays := len(others) < copies
	t.set(id, digest, stays)
	m := t.nodes.members[id]
	if stays || m == nil {
		return nil
	}
	return &agentv1.EvictImageRequest{
		ImageDigest: digest, Peers: asPeers(others, copies+maxPeers), Epoch: m.epoch,
		Copies: int32(copies), //nolint:gosec // at most the number of nodes
	}
}

// otherHolders returns the ready nodes except one that have an image or checkpoint. It requires mu.
func (t *ImageTable) otherHolders(except types.NodeID, what string) []*nodeEntry {
	all := make([]*nodeEntry, 0, len(t.holders[what]))
	for id := range t.holders[what] {
		if m := t.nodes.members[id]; id != except && m.state == types.NodeReady {
			all = append(all, m)
		}
	}
	return all
}

// asPeers returns the best nodes to connect to, up to a limit. It requires the table's mu.
func asPeers(all []*nodeEntry, limit int) []*agentv1.Peer {
	unreachable := func(m *nodeEntry) int { return btoi(m.record.Address == "") }
	slices.SortFunc(all, func(a, b *nodeEntry) int {
		return cmp.Or(cmp.Compare(unreachable(a), unreachable(b)), cmp.Compare(a.load.UsedCPU, b.load.UsedCPU), cmp.Compare(a.record.ID, b.record.ID))
	})
	out := make([]*agentv1.Peer, 0, maxPeers)
	for _, m := range all[:min(limit, len(all))] {
		out = append(out, &agentv1.Peer{NodeId: string(m.record.ID), Address: m.record.Address})
	}
	return out
}
