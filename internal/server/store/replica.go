package store

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func (pr *PlacementRecords) replicas() collection[types.Replica] {
	return newCollection[types.Replica](pr.client, "replicas", "replica")
}

// Replicas returns the replica records of paused sandboxes, sorted by ID.
func (pr *PlacementRecords) Replicas(ctx context.Context) ([]types.Replica, error) {
	records, _, err := pr.replicas().list(ctx)
	return values(records), err
}

// CreateReplica stores a new replica record. Errors: ErrConflict if it exists.
func (pr *PlacementRecords) CreateReplica(ctx context.Context, r types.Replica) error {
	if err := checkName("sandbox id", string(r.ID)); err != nil {
		return err
	}
	_, err := pr.replicas().create(ctx, string(r.ID), r)
	return err
}

// UpdateReplica replaces the record old with next. Errors: ErrNotFound, ErrConflict if the stored record differs from old, and
// ErrUnavailable, after which the outcome is unknown.
func (pr *PlacementRecords) UpdateReplica(ctx context.Context, old, next types.Replica) error {
	when, then, err := pr.replicaOps(ctx, old, &next)
	if err != nil {
		return err
	}
	return pr.commitOrConflict(ctx, "replica", string(old.ID), when, then)
}

// RemoveReplica deletes the record if it equals old. Errors: those of UpdateReplica. A concurrent deletion gives ErrNotFound.
func (pr *PlacementRecords) RemoveReplica(ctx context.Context, old types.Replica) error {
	when, then, err := pr.replicaOps(ctx, old, nil)
	if err != nil {
		return err
	}
	if err = pr.commitOrConflict(ctx, "replica", string(old.ID), when, then); isConflict(err) {
		_, readErr := pr.replicas().get(ctx, string(old.ID))
		return cmp.Or(readErr, err)
	}
	return err
}

// MoveReplica atomically replaces the record old and commits the placement on the new node.
// Errors: those of UpdateReplica and CommitPlacement.
func (pr *PlacementRecords) MoveReplica(ctx context.Context, old, next types.Replica, p types.Placement) error {
	when, then, err := pr.replicaOps(ctx, old, &next)
	if err != nil {
		return err
	}
	more, ops, err := pr.placementOps(ctx, p)
	if err != nil {
		return err
	}
	return pr.commitOrConflict(ctx, "replica", string(old.ID), append(when, more...), append(then, ops...))
}

// replicaOps returns the condition that the record equals old, and the write of next. A nil next deletes the record.
func (pr *PlacementRecords) replicaOps(ctx context.Context, old types.Replica, next *types.Replica) ([]clientv3.Cmp, []clientv3.Op, error) {
	all := pr.replicas()
	at, err := all.get(ctx, string(old.ID))
	if err != nil {
		return nil, nil, err
	}
	if !at.Value.Same(old) {
		return nil, nil, all.changed(string(old.ID))
	}
	key := all.key(string(old.ID))
	when := []clientv3.Cmp{unchanged(key, at.Revision)}
	if next == nil {
		return when, []clientv3.Op{clientv3.OpDelete(key)}, nil
	}
	text, err := all.encode(*next)
	if err != nil {
		return nil, nil, err
	}
	return when, []clientv3.Op{clientv3.OpPut(key, text)}, nil
}
