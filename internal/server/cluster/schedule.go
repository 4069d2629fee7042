package cluster

import (
	"cmp"
	"container/list"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// MaxExplained is the maximum number of nodes that a placement error describes.
const MaxExplained = 4

// PlacementError returns the error for a decision without candidates. A request that is too large for every node is ErrInvalid, not ErrExhausted.
func PlacementError(d scheduler.Decision) error {
	switch {
	case len(d.Verdicts) == 0:
		return errdefs.Unavailablef("no node has joined the cluster yet")
	case d.TooLarge && d.Verdicts[0].Want.GPUs > 0:
		return errdefs.Invalidf("no node can run a sandbox with these GPUs: %s", d.Explain(MaxExplained))
	case d.TooLarge:
		return errdefs.Invalidf("no node is large enough: %s", d.Explain(MaxExplained))
	}
	return errdefs.Exhaustedf("no node can accept a sandbox now: %s", d.Explain(MaxExplained))
}

// maxHolders limits the nodes that join a sample because they have the image.
const maxHolders = 8

// prepare completes a scheduling request from the table's state. It requires mu.
func (f *NodeTable) prepare(r *scheduler.Request, now time.Time) {
	r.Random, r.Now, r.Start = f.random, now, f.next
	r.Fetch = r.Image != "" && f.images.fetchable(r.Image)
	r.Holders = nil
	if holders := f.images.holders[r.Image]; 2*len(holders) < len(f.views) { // otherwise nearly every sample has one
		for id := range holders {
			if r.Holders = append(r.Holders, f.at[id]); len(r.Holders) == maxHolders {
				break
			}
		}
	}
	if cmp.Or(r.Strategy, f.policy.Strategy) != scheduler.Sticky || r.Key == "" {
		return
	}
	if home, ok := f.sticky.get(r.Key); ok {
		r.Previous = f.at[home] + 1
	}
}

// SetSticky records the node that was chosen for a sticky key.
func (f *NodeTable) SetSticky(key string, node types.NodeID) { f.SetStickyFor("", key, node) }

// SetStickyFor does the same for a request with its own strategy. An empty strategy means the policy's.
func (f *NodeTable) SetStickyFor(s scheduler.Strategy, key string, node types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if cmp.Or(s, f.policy.Strategy) == scheduler.Sticky && key != "" {
		f.sticky.put(key, node)
	}
}

// maxStickyKeys limits the cached sticky keys. The least recently used key is evicted.
const maxStickyKeys = 100_000

// stickyCache is an LRU cache of the last node of each sticky key. The node table's mutex guards it.
type stickyCache struct {
	byKey map[string]*list.Element
	used  *list.List // of home, most recently used first
}

type stickyEntry struct {
	key  string
	node types.NodeID
}

func newStickyCache() *stickyCache {
	return &stickyCache{byKey: make(map[string]*list.Element), used: list.New()}
}

func (h *stickyCache) get(key string) (types.NodeID, bool) {
	e, ok := h.byKey[key]
	if !ok {
		return "", false
	}
	h.used.MoveToFront(e)
	at, ok := e.Value.(stickyEntry)
	return at.node, ok
}

func (h *stickyCache) put(key string, node types.NodeID) {
	if e, ok := h.byKey[key]; ok {
		e.Value = stickyEntry{key, node}
		h.used.MoveToFront(e)
		return
	}
	h.byKey[key] = h.used.PushFront(stickyEntry{key, node})
	if h.used.Len() > maxStickyKeys {
		if old, ok := h.used.Remove(h.used.Back()).(stickyEntry); ok {
			delete(h.byKey, old.key)
		}
	}
}

// Policy returns the active scheduling policy. stored is true if it was set through the API.
func (f *NodeTable) Policy() (policy scheduler.Policy, stored bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.policy.WithDefaults(), f.stored
}

// UsePolicy activates a policy. stored is true if it was set through the API.
func (f *NodeTable) UsePolicy(policy scheduler.Policy, stored bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.policy, f.stored = policy, stored
}

// DropPolicy reverts to the policy from the daemon's settings and returns it.
func (f *NodeTable) DropPolicy() scheduler.Policy {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.policy, f.stored = f.configured, false
	return f.policy
}

// Configure sets the policy from the daemon's settings. It is active unless the API has overridden it.
func (f *NodeTable) Configure(policy scheduler.Policy) (changed, inForce bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed = f.configured != policy
	f.configured = policy
	if !f.stored {
		f.policy = policy
	}
	return changed, !f.stored
}

// Schedule explains where a sandbox could be placed.
type Schedule struct {
	Template  string
	Resources types.Resources
	Policy    scheduler.Policy
	// Nodes has all nodes: the candidates first, best first.
	Nodes []ScheduledNode
	// Fits is how many such sandboxes the candidates have capacity for.
	Fits int64
}

// ScheduledNode is the scheduler's verdict on one node.
type ScheduledNode struct {
	scheduler.Verdict
	Name string
}

// Explain evaluates every node for a request.
func (f *NodeTable) Explain(r scheduler.Request, now time.Time) Schedule {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prepare(&r, now)
	d := scheduler.Explain(scheduler.Snapshot{Nodes: f.views, Policy: f.policy}, r)
	s := Schedule{Policy: f.policy.WithDefaults(), Nodes: make([]ScheduledNode, 0, len(d.Verdicts))}
	for _, v := range d.Verdicts {
		s.Nodes = append(s.Nodes, ScheduledNode{Verdict: v, Name: f.members[v.Node].record.Name})
		if v.Rejection == scheduler.Accepted {
			s.Fits += v.Fits()
		}
	}
	return s
}

// Accepted reports whether the node can run the sandbox.
func (n ScheduledNode) Accepted() bool { return n.Rejection == scheduler.Accepted }
