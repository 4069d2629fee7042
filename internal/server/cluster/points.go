package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
)

// PointRecord says where the newest replicated recovery point of a sandbox is. Its field Sandbox is always set. Unlike a replica record, it
// does not permit a recovery: the guest may still run.
type PointRecord struct {
	types.Replica
	// Unsaved means that the store does not have this version yet.
	Unsaved bool `json:"-"`
}

// PointRecords stores the point records, and caches them. Without a store, as on a node, it is always empty. It is safe for concurrent use.
type PointRecords struct {
	cluster   *Cluster
	documents Documents
	// writing is held for a sandbox while its record is written or deleted.
	writing *keylock.Set[types.SandboxID]

	mu  sync.RWMutex
	all map[types.SandboxID]PointRecord
}

func (c *Cluster) loadPoints(ctx context.Context, documents Documents) error {
	c.Points = &PointRecords{cluster: c, documents: documents, writing: NewSandboxLocks(), all: map[types.SandboxID]PointRecord{}}
	if documents == nil {
		return nil
	}
	stored, err := documents.List(ctx)
	if err != nil {
		return fmt.Errorf("read the records of recovery points: %w", err)
	}
	for id, text := range stored {
		var r PointRecord
		if err := json.Unmarshal(text, &r); err != nil {
			return fmt.Errorf("read the record of the recovery point of sandbox %s: %w", id, err)
		}
		c.Points.all[r.ID] = r
	}
	return nil
}

// Get returns the record of a sandbox.
func (p *PointRecords) Get(id types.SandboxID) (PointRecord, bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	r, ok := p.all[id]
	return r, ok
}

// Has reports whether a sandbox has a record.
func (p *PointRecords) Has(id types.SandboxID) bool {
	_, ok := p.Get(id)
	return ok
}

// Protects reports whether a sandbox's current recovery point is replicated.
func (p *PointRecords) Protects(box *types.Sandbox) bool {
	r, ok := p.Get(box.ID)
	return ok && r.Checkpoint == box.RecoveryPoint.Checkpoint
}

// All returns all records.
func (p *PointRecords) All() map[types.SandboxID]PointRecord {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return maps.Clone(p.all)
}

// retain turns the withdrawn replica record of a sandbox that is about to resume into a point record. The replication loop stores it, so that
// the resume does not wait for a second write.
func (p *PointRecords) retain(r types.Replica) {
	box, _ := p.cluster.Index.Get(r.ID)
	home, _ := p.cluster.Nodes.Record(r.Home)
	if p.documents == nil || !home.Has(types.FeatureRecoveryPoints) || box.Checkpoint != r.Checkpoint {
		return
	}
	box.RecoveryPoint = box.PausePoint()
	r.Sandbox, r.Latest = &box, nil
	p.mu.Lock()
	defer p.mu.Unlock()
	p.all[r.ID] = PointRecord{Replica: r, Unsaved: true}
}

// Update stores the record that change returns, unless it returns nil or the sandbox was killed. change gets the zero record if there is
// none.
func (p *PointRecords) Update(ctx context.Context, id types.SandboxID, change func(old PointRecord) *types.Replica) error {
	release, err := p.writing.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	old, _ := p.Get(id)
	next := change(old)
	if next == nil || p.documents == nil || p.cluster.Index.IsDeleted(id) || p.cluster.Records.KillPending(id) {
		return nil
	}
	text, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("encode the recovery point of sandbox %s: %w", id, err)
	}
	// The cache comes first: a write that fails can still commit, and a kill deletes only what the cache has.
	p.replace(old.Checkpoint, PointRecord{Replica: *next, Unsaved: true})
	if err := p.documents.Put(ctx, string(id), text); err != nil {
		return fmt.Errorf("record the recovery point of sandbox %s: %w", id, err)
	}
	p.replace(next.Checkpoint, PointRecord{Replica: *next})
	return nil
}

// replace caches a record, unless retain has replaced that of the expected checkpoint.
func (p *PointRecords) replace(expected string, r PointRecord) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.all[r.ID].Checkpoint == expected {
		p.all[r.ID] = r
	}
}

// Delete deletes the record of a sandbox, so that it cannot return from that point. A missing record is not an error.
func (p *PointRecords) Delete(ctx context.Context, id types.SandboxID) error {
	release, err := p.writing.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	if !p.Has(id) {
		return nil
	}
	if err := p.documents.Delete(ctx, string(id)); err != nil {
		return fmt.Errorf("delete the record of the recovery point of sandbox %s: %w", id, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.all, id)
	return nil
}
