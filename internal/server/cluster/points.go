package cluster

import (
	"context"
	"fmt"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/server/documents"
)

// PointRecord says where the newest replicated recovery point of a sandbox is. Its field Sandbox is always set. Unlike a replica record, it
// does not permit a recovery: the guest may still run.
type PointRecord struct {
	types.Replica
	// Unsaved means that the store does not have this version yet.
	Unsaved bool
}

// PointRecords stores the point records, and caches them. Without a store, as on a node, it is always empty. It is safe for concurrent use.
type PointRecords struct {
	cluster *Cluster
	stored  documents.Collection[types.SandboxID, types.Replica]
	// writing is held for a sandbox while its record is written or deleted.
	writing *keylock.Set[types.SandboxID]

	mu sync.RWMutex
	// unsaved has the records that are newer than the stored ones.
	unsaved map[types.SandboxID]types.Replica
}

// Get returns the record of a sandbox.
func (p *PointRecords) Get(id types.SandboxID) (PointRecord, bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.get(id)
}

// get requires mu.
func (p *PointRecords) get(id types.SandboxID) (PointRecord, bool) {
	if r, ok := p.unsaved[id]; ok {
		return PointRecord{Replica: r, Unsaved: true}, true
	}
	r, ok := p.stored.Get(id)
	return PointRecord{Replica: r}, ok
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
	all := make(map[types.SandboxID]PointRecord)
	for id, r := range p.stored.All() {
		all[id] = PointRecord{Replica: r}
	}
	for id, r := range p.unsaved {
		all[id] = PointRecord{Replica: r, Unsaved: true}
	}
	return all
}

// retain turns the withdrawn replica record of a sandbox that is about to resume into a point record. The replication loop stores it, so that
// the resume does not wait for a second write.
func (p *PointRecords) retain(r types.Replica) {
	box, _ := p.cluster.Index.Get(r.ID)
	_, known := p.cluster.Nodes.Record(r.Home)
	if !p.stored.IsPersistent() || !known || box.Checkpoint != r.Checkpoint {
		return
	}
	box.RecoveryPoint = box.PausePoint()
	r.Sandbox, r.Latest = &box, nil
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unsaved[r.ID] = r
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
	if next == nil || !p.stored.IsPersistent() || p.cluster.Index.IsDeleted(id) || p.cluster.Records.KillPending(id) {
		return nil
	}
	// Memory comes first: a write that fails can still commit, and a kill deletes only what Get finds.
	p.mu.Lock()
	if current, _ := p.get(id); current.Checkpoint == old.Checkpoint { // otherwise retain has replaced it
		p.unsaved[id] = *next
	}
	p.mu.Unlock()
	if err := p.stored.Put(ctx, id, *next); err != nil {
		return fmt.Errorf("record the recovery point of sandbox %s: %w", id, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.unsaved[id].Checkpoint == next.Checkpoint {
		delete(p.unsaved, id)
	}
	return nil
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
	if err := p.stored.DeleteRecord(ctx, id); err != nil {
		return fmt.Errorf("delete the record of the recovery point of sandbox %s: %w", id, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.unsaved, id)
	return nil
}
