package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Presence is a leased record that exists while a node or proxy is online.
type Presence struct {
	Role types.Role `json:"role"`
	ID   string     `json:"id"`
	Name string     `json:"name"`
	// Address is where the member accepts connections, or empty if it cannot be dialed.
	Address string    `json:"address,omitempty"`
	Version string    `json:"version"`
	Since   time.Time `json:"since"`
	// Epoch identifies a node's registration. It is 0 for other roles.
	Epoch int64 `json:"epoch,omitempty"`
	// Level is the level of a proxy's version.
	Level types.Level `json:"rights,omitempty"`
}

// MinTTL is the minimum TTL of a lease, because etcd counts in seconds.
const MinTTL = time.Second

func (mr *MemberRecords) presences() collection[Presence] {
	return newCollection[Presence](mr.client, "presences", "presence")
}

// Attend stores p under a lease and renews it until ctx is done, and then returns ctx's error. After that, or a crash, the record expires
// within ttl, which must be at least 1 s. RemovePresence deletes it immediately. If the lease expires during a store outage, Attend
// recreates the record. If two callers attend as the same member, the later one owns the record.
func (mr *MemberRecords) Attend(ctx context.Context, p Presence, ttl time.Duration) error {
	m := types.Member{Role: p.Role, ID: p.ID}
	if err := types.CheckMember(m); err != nil {
		return err
	}
	if ttl < MinTTL {
		return errdefs.Invalidf("presence of %s: TTL %s: must be at least %s", m, ttl, MinTTL)
	}
	t := leasedRecord[Presence]{all: mr.presences(), name: m.String(), value: p, ttl: ttl, log: mr.log}
	return t.run(ctx)
}

// RemovePresence deletes a member's presence record. A missing one is not an error. Stop any Attend for the member first.
func (mr *MemberRecords) RemovePresence(ctx context.Context, m types.Member) error {
	if err := types.CheckMember(m); err != nil {
		return err
	}
	if _, err := mr.presences().remove(ctx, m.String()); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	return nil
}

// Presences returns all presence records, sorted by role and ID.
func (mr *MemberRecords) Presences(ctx context.Context) ([]Presence, error) {
	records, _, err := mr.presences().list(ctx)
	return values(records), err
}

// WatchPresences sends presence changes to w until ctx is done.
func (mr *MemberRecords) WatchPresences(ctx context.Context, w Watcher[Presence]) error {
	return watch(ctx, mr.presences(), w)
}

// leasedRecord maintains one record under its own lease.
type leasedRecord[T any] struct {
	all   collection[T]
	name  string
	value T
	ttl   time.Duration
	log   *slog.Logger
}

// run maintains the record until ctx is done. It returns ctx's error, or ErrUnavailable once the store is closed.
func (t *leasedRecord[T]) run(ctx context.Context) error {
	for {
		lease, err := t.grant(ctx)
		if err == nil {
			err = t.keepAlive(ctx, lease)
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case t.all.client.Ctx().Err() != nil:
			return errdefs.Unavailablef("renew %s %q: the store is closed", t.all.kind, t.name)
		}
		t.log.LogAttrs(ctx, slog.LevelWarn, "recreating a leased record", slog.String("kind", t.all.kind), slog.String("name", t.name), slog.Any("err", err))
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
		case <-t.all.client.Ctx().Done():
		}
	}
}

// grant creates a lease and writes the record under it. After an error, the lease is left to expire.
func (t *leasedRecord[T]) grant(ctx context.Context) (clientv3.LeaseID, error) {
	text, err := t.all.encode(t.value)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	lease, err := t.all.client.Grant(ctx, seconds(t.ttl))
	if err != nil {
		return 0, fmt.Errorf("lease of %s %q: %w", t.all.kind, t.name, mapError(err))
	}
	put := clientv3.OpPut(t.all.key(t.name), text, clientv3.WithLease(lease.ID))
	if _, _, err := commit(ctx, t.all.client, nil, []clientv3.Op{put}); err != nil {
		return 0, fmt.Errorf("put %s %q: %w", t.all.kind, t.name, err)
	}
	return lease.ID, nil
}

// keepAlive renews the lease three times per TTL, until it is lost.
func (t *leasedRecord[T]) keepAlive(ctx context.Context, lease clientv3.LeaseID) error {
	tick := time.NewTicker(t.ttl / 3)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if err := t.renew(ctx, lease); errors.Is(err, rpctypes.ErrLeaseNotFound) || t.all.client.Ctx().Err() != nil {
			return err
		} // retry other errors, because the lease may still be valid
	}
}

func (t *leasedRecord[T]) renew(ctx context.Context, lease clientv3.LeaseID) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := t.all.client.KeepAliveOnce(ctx, lease)
	return err
}

// seconds rounds a TTL up to whole seconds.
func seconds(ttl time.Duration) int64 { return int64((ttl + time.Second - 1) / time.Second) }
