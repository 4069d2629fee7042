package servertest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Decided is an in-memory store of the per-sandbox records.
type Decided struct {
	mu       sync.Mutex
	placed   map[types.SandboxID]types.Placement
	replicas map[types.SandboxID]types.Replica
	kills    map[types.SandboxID]types.KillIntent
	pins     map[string]types.Pin
	stored   map[string]types.BucketCheckpoint
	failing  error
	after    bool
}

// NewDecided returns empty records.
func NewDecided() *Decided {
	return &Decided{
		placed: make(map[types.SandboxID]types.Placement), replicas: make(map[types.SandboxID]types.Replica),
		kills: make(map[types.SandboxID]types.KillIntent), pins: make(map[string]types.Pin),
		stored: make(map[string]types.BucketCheckpoint),
	}
}

// FailWrites makes every write return err until it is called with nil. With after, the write still takes effect.
func (d *Decided) FailWrites(err error, after bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failing, d.after = err, after
}

// write performs a write, subject to FailWrites.
func (d *Decided) write(do func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failing != nil && !d.after {
		return d.failing
	}
	if err := do(); err != nil {
		return err
	}
	return d.failing
}

// Placement implements the server's storage interface.
func (d *Decided) Placement(_ context.Context, id types.SandboxID) (types.Placement, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p, ok := d.placed[id]
	if !ok {
		return p, errdefs.NotFoundf("placement %q does not exist", id)
	}
	return p, nil
}

// Placements implements the server's storage interface.
func (d *Decided) Placements(context.Context) ([]types.Placement, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.placed)), nil
}

// CommitPlacement implements the server's storage interface.
func (d *Decided) CommitPlacement(_ context.Context, p types.Placement) error {
	return d.write(func() error { return d.commit(p) })
}

// commit requires mu.
func (d *Decided) commit(p types.Placement) error {
	old, ok := d.placed[p.ID]
	if ok && old.Generation >= p.Generation {
		return errdefs.Conflictf("sandbox %s is placed by generation %d already", p.ID, old.Generation)
	}
	if ok {
		p.AddStale(append(old.Stale, old.Node)...)
	}
	d.placed[p.ID] = p
	return nil
}

// ChangePlacement implements the server's storage interface.
func (d *Decided) ChangePlacement(_ context.Context, id types.SandboxID, change func(*types.Placement) bool) error {
	return d.write(func() error {
		p, ok := d.placed[id]
		if !ok {
			return errdefs.NotFoundf("placement %q does not exist", id)
		}
		if !change(&p) {
			delete(d.placed, id)
			return nil
		}
		d.placed[id] = p
		return nil
	})
}

// Replicas implements the server's storage interface.
func (d *Decided) Replicas(context.Context) ([]types.Replica, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.replicas)), nil
}

// CreateReplica implements the server's storage interface.
func (d *Decided) CreateReplica(_ context.Context, r types.Replica) error {
	return d.write(func() error {
		if _, ok := d.replicas[r.ID]; ok {
			return errdefs.Conflictf("replica %q exists already", r.ID)
		}
		d.replicas[r.ID] = r
		return nil
	})
}

// same requires mu.
func (d *Decided) same(old types.Replica) error {
	r, ok := d.replicas[old.ID]
	switch {
	case !ok:
		return errdefs.NotFoundf("replica %q does not exist", old.ID)
	case !r.Same(old):
		return errdefs.Conflictf("replica %q was changed", old.ID)
	}
	return nil
}

// UpdateReplica implements the server's storage interface.
func (d *Decided) UpdateReplica(_ context.Context, old, next types.Replica) error {
	return d.write(func() error {
		if err := d.same(old); err != nil {
			return err
		}
		d.replicas[old.ID] = next
		return nil
	})
}

// RemoveReplica implements the server's storage interface.
func (d *Decided) RemoveReplica(_ context.Context, old types.Replica) error {
	return d.write(func() error {
		if err := d.same(old); err != nil {
			return err
		}
		delete(d.replicas, old.ID)
		return nil
	})
}

// MoveReplica implements the server's storage interface.
func (d *Decided) MoveReplica(_ context.Context, old, next types.Replica, p types.Placement) error {
	return d.write(func() error {
		if err := d.same(old); err != nil {
			return err
		}
		if err := d.commit(p); err != nil {
			return err
		}
		d.replicas[old.ID] = next
		return nil
	})
}

// KillIntents implements the server's storage interface.
func (d *Decided) KillIntents(context.Context) ([]types.KillIntent, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.kills)), nil
}

// PutKillIntent implements the server's storage interface.
func (d *Decided) PutKillIntent(_ context.Context, k types.KillIntent) error {
	return d.write(func() error { d.kills[k.ID] = k; return nil })
}

// DeleteKillIntent implements the server's storage interface.
func (d *Decided) DeleteKillIntent(_ context.Context, id types.SandboxID) error {
	return d.write(func() error { delete(d.kills, id); return nil })
}

// Pin implements sandboxes.Pins. Its records never expire.
func (d *Decided) Pin(_ context.Context, p types.Pin, _ time.Duration) (types.Pin, bool, error) {
	old, was := p, false
	err := d.write(func() error {
		if old, was = d.pins[p.Key]; !was {
			old, d.pins[p.Key] = p, p
		}
		return nil
	})
	return old, was, err
}

// GetPin implements sandboxes.Pins.
func (d *Decided) GetPin(_ context.Context, key string) (types.Pin, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p, ok := d.pins[key]
	if !ok {
		return p, errdefs.NotFoundf("idempotency key %q does not exist", key)
	}
	return p, nil
}

// ChangePin implements the server's storage interface.
func (d *Decided) ChangePin(_ context.Context, from, to types.Pin) error {
	return d.write(func() error {
		if d.pins[from.Key] != from {
			return errdefs.Conflictf("idempotency key %q was changed", from.Key)
		}
		d.pins[from.Key] = to
		return nil
	})
}

// Unpin implements the server's storage interface.
func (d *Decided) Unpin(_ context.Context, key string) error {
	return d.write(func() error { delete(d.pins, key); return nil })
}

// Stored implements the server's storage interface.
func (d *Decided) Stored(context.Context) ([]types.BucketCheckpoint, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.stored)), nil
}

// PutStored implements the server's storage interface.
func (d *Decided) PutStored(_ context.Context, one types.BucketCheckpoint) error {
	return d.write(func() error { d.stored[one.Checkpoint] = one; return nil })
}

// DeleteStored implements the server's storage interface.
func (d *Decided) DeleteStored(_ context.Context, checkpoint string) error {
	return d.write(func() error { delete(d.stored, checkpoint); return nil })
}
