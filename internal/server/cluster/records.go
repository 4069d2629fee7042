package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// Agents returns the clients of nodes. The second result is false while a node is not connected.
type Agents interface {
	Agent(node types.NodeID) (agentv1connect.AgentServiceClient, bool)
}

// History stores events. It deduplicates them by node and sequence number.
type History interface {
	Append(ctx context.Context, events []Event) error
	Query(ctx context.Context, q EventQuery) ([]Event, error)
}

// Records caches the per-sandbox records: placements, replicas and pending kills. Few sandboxes have any. The store is authoritative.
type Records struct {
	mu       sync.RWMutex
	placed   map[types.SandboxID]types.Placement
	replicas map[types.SandboxID]types.Replica
	kills    map[types.SandboxID]types.KillIntent
	// lostAtHome has the sandboxes that the node in their replica record no longer reports.
	lostAtHome map[types.SandboxID]struct{}
	// stored maps each checkpoint that may be in the bucket to when it was recorded.
	stored map[string]time.Time
}

func newRecords() *Records {
	return &Records{
		placed: make(map[types.SandboxID]types.Placement), replicas: make(map[types.SandboxID]types.Replica),
		kills: make(map[types.SandboxID]types.KillIntent), lostAtHome: make(map[types.SandboxID]struct{}),
		stored: make(map[string]time.Time),
	}
}

// loadRecords fills the cache from the store.
func (c *Cluster) loadRecords(ctx context.Context) error {
	placed, err := c.Placements.Placements(ctx)
	if err != nil {
		return fmt.Errorf("read placements: %w", err)
	}
	copies, err := c.Placements.Replicas(ctx)
	if err != nil {
		return fmt.Errorf("read replica records: %w", err)
	}
	kills, err := c.Placements.KillIntents(ctx)
	if err != nil {
		return fmt.Errorf("read pending kills: %w", err)
	}
	for _, p := range placed {
		c.Records.placed[p.ID] = p
	}
	for _, r := range copies {
		c.Records.replicas[r.ID] = r
	}
	for _, k := range kills {
		c.Records.kills[k.ID] = k
	}
	if c.Limits.Bucket {
		return c.loadStored(ctx)
	}
	return nil
}

// loadStored loads the bucket checkpoint records. It adds the checkpoints of replica records that predate this tracking.
func (c *Cluster) loadStored(ctx context.Context) error {
	all, err := c.Placements.Stored(ctx)
	if err != nil {
		return fmt.Errorf("read bucket checkpoint records: %w", err)
	}
	for _, s := range all {
		c.Records.stored[s.Checkpoint] = s.At
	}
	for _, r := range c.Records.replicas {
		if r.Bucket {
			err = errors.Join(err, c.PutStored(ctx, r.Checkpoint))
		}
	}
	return err
}

// PutStored records that a checkpoint may be in the bucket. Call it before the upload.
func (c *Cluster) PutStored(ctx context.Context, checkpoint string) error {
	n := c.Records
	n.mu.RLock()
	_, known := n.stored[checkpoint]
	n.mu.RUnlock()
	if known {
		return nil
	}
	s := types.BucketCheckpoint{Checkpoint: checkpoint, At: time.Now().UTC()}
	if err := c.Placements.PutStored(ctx, s); err != nil {
		return fmt.Errorf("record bucket checkpoint %s: %w", checkpoint, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stored[checkpoint] = s.At
	return nil
}

// DeleteStored records that a checkpoint was deleted from the bucket.
func (c *Cluster) DeleteStored(ctx context.Context, checkpoint string) error {
	if err := c.Placements.DeleteStored(ctx, checkpoint); err != nil {
		return fmt.Errorf("delete the record of bucket checkpoint %s: %w", checkpoint, err)
	}
	c.Records.mu.Lock()
	defer c.Records.mu.Unlock()
	delete(c.Records.stored, checkpoint)
	return nil
}

// CopyDeadline is the timeout for copying one checkpoint or image.
const CopyDeadline = 10 * time.Minute

// StoredFor returns the checkpoints that may be in the bucket, sorted. It omits those that a node may still be uploading for the previous
// server process.
func (n *Records) StoredFor(started, now time.Time) []string {
	n.mu.RLock()
	defer n.mu.RUnlock()
	var out []string
	for id, at := range n.stored {
		if !at.Before(started) || now.Sub(at) >= CopyDeadline {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// Placement returns the placement of a sandbox, or false if it was never moved.
func (n *Records) Placement(id types.SandboxID) (types.Placement, bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	p, ok := n.placed[id]
	return p, ok
}

// Replica returns the replica record of a paused sandbox.
func (n *Records) Replica(id types.SandboxID) (types.Replica, bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	r, ok := n.replicas[id]
	return r, ok
}

// KillPending reports whether a sandbox has a pending kill.
func (n *Records) KillPending(id types.SandboxID) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	_, ok := n.kills[id]
	return ok
}

// AllPlacements returns the placements of all moved sandboxes.
func (n *Records) AllPlacements() []types.Placement {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return slices.Collect(maps.Values(n.placed))
}

// AllReplicas returns all replica records.
func (n *Records) AllReplicas() map[types.SandboxID]types.Replica {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return maps.Clone(n.replicas)
}

// AllKills returns all pending kills.
func (n *Records) AllKills() []types.KillIntent {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return slices.Collect(maps.Values(n.kills))
}

// setPlacement caches a stored placement. Nil removes it.
func (n *Records) setPlacement(id types.SandboxID, p *types.Placement) {
	n.mu.Lock()
	defer n.mu.Unlock()
	set(n.placed, id, p)
}

// SetReplica caches a stored replica record. Nil removes it.
func (n *Records) SetReplica(id types.SandboxID, r *types.Replica) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r == nil || r.Returning || r.Home != n.replicas[id].Home {
		delete(n.lostAtHome, id)
	}
	set(n.replicas, id, r)
}

// MarkLostAtHome marks the replicated sandboxes of a node for which has returns false, and unmarks the others.
func (n *Records) MarkLostAtHome(node types.NodeID, has func(types.SandboxID) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, r := range n.replicas {
		switch {
		case r.Home != node || r.Returning:
		case has(id):
			delete(n.lostAtHome, id)
		default:
			n.lostAtHome[id] = struct{}{}
		}
	}
}

// IsLostAtHome reports whether a sandbox must be recovered because its node lost it.
func (n *Records) IsLostAtHome(id types.SandboxID) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	_, ok := n.lostAtHome[id]
	return ok
}

// SetKill caches a stored pending kill. Nil removes it.
func (n *Records) SetKill(id types.SandboxID, k *types.KillIntent) {
	n.mu.Lock()
	defer n.mu.Unlock()
	set(n.kills, id, k)
}

func set[T any](in map[types.SandboxID]T, id types.SandboxID, value *T) {
	if value == nil {
		delete(in, id)
		return
	}
	in[id] = *value
}

// Outdated reports whether the cached placement supersedes this copy of a sandbox.
func (n *Records) Outdated(box *types.Sandbox) bool {
	p, ok := n.Placement(box.ID)
	return ok && p.Supersedes(box.NodeID, box.Generation)
}

// Any reports whether a sandbox has a placement or replica record, which must be deleted when it ends.
func (n *Records) Any(id types.SandboxID) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	_, placed := n.placed[id]
	_, copied := n.replicas[id]
	return placed || copied
}

// Elsewhere reports whether a sandbox's placement names a different node.
func (n *Records) Elsewhere(id types.SandboxID, node types.NodeID) bool {
	p, ok := n.Placement(id)
	return ok && !p.Ended && p.Node != node
}

// CommitPlacement assigns a sandbox to a node. After an error other than ErrConflict, the outcome is unknown.
func (c *Cluster) CommitPlacement(ctx context.Context, p types.Placement) error {
	p.At = time.Now().UTC()
	err := c.Placements.CommitPlacement(ctx, p)
	if err == nil {
		return c.ReloadPlacement(ctx, p.ID)
	}
	// The write may have committed despite the error, so read the record.
	if readErr := c.ReloadPlacement(ctx, p.ID); readErr != nil {
		return errors.Join(err, readErr)
	}
	if kept, ok := c.Records.Placement(p.ID); ok && kept.Node == p.Node && kept.Generation == p.Generation {
		return nil
	}
	return err
}

// ReloadPlacement reads a sandbox's placement from the store into memory.
func (c *Cluster) ReloadPlacement(ctx context.Context, id types.SandboxID) error {
	if c.Placements == nil {
		return errdefs.Unavailablef("only a server can look up the node of a moved sandbox")
	}
	kept, err := c.Placements.Placement(ctx, id)
	switch {
	case err == nil:
		c.Records.setPlacement(id, &kept)
	case errors.Is(err, errdefs.ErrNotFound):
		c.Records.setPlacement(id, nil)
		err = nil
	}
	return err
}

// ChangePlacement updates the fields of a placement other than node and generation. A missing placement is not an error.
func (c *Cluster) ChangePlacement(ctx context.Context, id types.SandboxID, change func(*types.Placement) (keep bool)) error {
	err := c.Placements.ChangePlacement(ctx, id, change)
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return fmt.Errorf("change the placement of sandbox %s: %w", id, err)
	}
	return c.ReloadPlacement(ctx, id)
}
