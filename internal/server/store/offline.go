package store

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/txn"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap" //nolint:depguard // etcd requires its logger
	"google.golang.org/grpc"
)

// goOffline stops etcd once it has applied its log, and reads its database directly from then on. A member that has logged its own removal
// would stop on its own after a second.
func (p *Peer) goOffline(ctx context.Context) {
	s := p.Local
	select {
	case <-s.etcd.Server.ApplyWait(s.etcd.Server.CommittedIndex()):
	case <-s.etcd.Server.StopNotify():
	case <-ctx.Done():
	}
	s.etcd.Server.HardStop()
	file := backend.NewDefaultBackend(zap.NewNop(), datadir.ToBackendFileName(s.dir))
	keys := mvcc.NewStore(zap.NewNop(), file, &lease.FakeLessor{}, mvcc.StoreConfig{})
	s.client.KV = offlineReads{s.client.KV, clientv3.NewKVFromKVClient(databaseRanges{keys: keys}, s.client)}
	p.closeDatabase = func() error { return errors.Join(keys.Close(), file.Close()) }
}

// offlineReads sends reads to the database, and writes to the stopped member, which rejects them.
type offlineReads struct {
	clientv3.KV

	database clientv3.KV
}

// Get implements clientv3.KV.
func (o offlineReads) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return o.database.Get(ctx, key, opts...)
}

// databaseRanges implements only Range.
type databaseRanges struct {
	etcdserverpb.KVClient

	keys mvcc.KV
}

// Range implements etcdserverpb.KVClient.
func (d databaseRanges) Range(ctx context.Context, r *etcdserverpb.RangeRequest, _ ...grpc.CallOption) (*etcdserverpb.RangeResponse, error) {
	resp, _, err := txn.Range(ctx, zap.NewNop(), d.keys, r, true)
	return resp, err
}
