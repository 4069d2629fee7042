package memetcd

import (
	"context"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// lessor implements clientv3.Lease.
type lessor struct {
	clientv3.Lease
	server *Server
}

type lease struct {
	ttl    time.Duration
	expiry *time.Timer
}

func (lessor) Close() error { return nil }

func (c lessor) Grant(_ context.Context, seconds int64) (*clientv3.LeaseGrantResponse, error) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastLease++
	id, ttl := s.lastLease, time.Duration(seconds)*time.Second
	s.leases[id] = &lease{ttl: ttl, expiry: time.AfterFunc(ttl, func() { s.revoke(id) })}
	return &clientv3.LeaseGrantResponse{ID: id, TTL: seconds}, nil
}

func (c lessor) KeepAliveOnce(_ context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	l := c.server.leases[id]
	if l == nil {
		return nil, rpctypes.ErrLeaseNotFound
	}
	l.expiry.Reset(l.ttl)
	return &clientv3.LeaseKeepAliveResponse{ID: id}, nil
}

func (c lessor) Revoke(_ context.Context, id clientv3.LeaseID) (*clientv3.LeaseRevokeResponse, error) {
	if !c.server.revoke(id) {
		return nil, rpctypes.ErrLeaseNotFound
	}
	return &clientv3.LeaseRevokeResponse{}, nil
}

// revoke deletes a lease and its keys, and reports whether it existed.
func (s *Server) revoke(id clientv3.LeaseID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.leases[id]
	if l == nil {
		return false
	}
	l.expiry.Stop()
	delete(s.leases, id)
	s.publish(s.remove(slices.DeleteFunc(slices.Clone(s.keys), func(key string) bool { return s.values[key].GetLease() != int64(id) })))
	return true
}
