package store

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// clearSpaceAlarm makes a store writable again after it reached its size limit. etcd rejects writes, even across restarts, until the NOSPACE alarm
// is disarmed. reopen compacts and defragments first. Errors: ErrExhausted if the live records alone fill the store.
func (s *Store) clearSpaceAlarm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	alarms, err := s.client.AlarmList(ctx)
	if err != nil {
		return fmt.Errorf("read alarms: %w", mapError(err))
	}
	srv := s.etcd.Server
	full := slices.IndexFunc(alarms.Alarms, func(a *etcdserverpb.AlarmMember) bool {
		return a.GetAlarm() == etcdserverpb.AlarmType_NOSPACE && a.GetMemberID() == uint64(srv.MemberID()) // each server clears its own
	})
	if full < 0 {
		return nil
	}
	if _, err := s.client.Compact(ctx, srv.KV().Rev(), clientv3.WithCompactPhysical()); err != nil {
		s.log.DebugContext(ctx, "nothing to compact", slog.Any("err", err))
	}
	if err := srv.Backend().Defrag(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	if size := srv.Backend().Size(); size >= s.quota {
		return errdefs.Exhaustedf("its records use %d of %d bytes; remove unused templates, snapshots or keys", size, s.quota)
	}
	if _, err := s.client.AlarmDisarm(ctx, (*clientv3.AlarmMember)(alarms.Alarms[full])); err != nil {
		return fmt.Errorf("disarm: %w", mapError(err))
	}
	return nil
}
