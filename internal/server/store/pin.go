package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func (pr *PlacementRecords) pins() collection[types.Pin] {
	return newCollection[types.Pin](pr.client, "pins", "idempotency key")
}

// Pin stores the record of an idempotency key with a TTL, unless it exists. It returns the stored record, and whether it already existed.
func (pr *PlacementRecords) Pin(ctx context.Context, p types.Pin, ttl time.Duration) (kept types.Pin, was bool, err error) {
	if err := checkName("idempotency key", p.Key); err != nil {
		return p, false, err
	}
	all := pr.pins()
	for range maxRetries {
		old, err := all.get(ctx, p.Key)
		if err == nil || !errors.Is(err, errdefs.ErrNotFound) {
			return old.Value, true, err
		}
		err = pr.createPin(ctx, p, ttl)
		if !isConflict(err) {
			return p, false, err
		}
	}
	return p, false, all.changed(p.Key)
}

func (pr *PlacementRecords) createPin(ctx context.Context, p types.Pin, ttl time.Duration) error {
	all := pr.pins()
	text, err := all.encode(p)
	if err != nil {
		return err
	}
	grant, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	lease, err := pr.client.Grant(grant, int64(max(ttl, time.Second)/time.Second))
	if err != nil {
		return fmt.Errorf("pin idempotency key: %w", mapError(err))
	}
	key := all.key(p.Key)
	err = pr.commitOrConflict(ctx, all.kind, p.Key, []clientv3.Cmp{absent(key)}, []clientv3.Op{clientv3.OpPut(key, text, clientv3.WithLease(lease.ID))})
	if err != nil {
		release, cancel := context.WithTimeout(context.WithoutCancel(ctx), opTimeout)
		defer cancel()
		_, _ = pr.client.Revoke(release, lease.ID) // otherwise it expires
	}
	return err
}

// GetPin returns the record of an idempotency key. Errors: ErrNotFound.
func (pr *PlacementRecords) GetPin(ctx context.Context, key string) (types.Pin, error) {
	found, err := pr.pins().get(ctx, key)
	return found.Value, err
}

// ChangePin replaces the record from with to, and leaves its TTL unchanged. Errors: ErrNotFound, ErrConflict.
func (pr *PlacementRecords) ChangePin(ctx context.Context, from, to types.Pin) error {
	all := pr.pins()
	old, err := all.get(ctx, from.Key)
	if err != nil {
		return err
	}
	if old.Value != from {
		return all.changed(from.Key)
	}
	text, err := all.encode(to)
	if err != nil {
		return err
	}
	key := all.key(from.Key)
	return pr.commitOrConflict(ctx, all.kind, from.Key, []clientv3.Cmp{unchanged(key, old.Revision)}, []clientv3.Op{clientv3.OpPut(key, text, clientv3.WithIgnoreLease())})
}

// Unpin deletes the record of an idempotency key, so that the key can be reused. A missing one is not an error.
func (pr *PlacementRecords) Unpin(ctx context.Context, key string) error {
	_, err := pr.pins().remove(ctx, key)
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	return err
}
