// Package memetcd implements, in memory, the etcd calls that package store uses: ranges, transactions, watches and leases. It has etcd's
// limits on requests, and it works in a synctest bubble. It is only for tests. The tests of package store run on it and on etcd.
//
// One mutex guards a Server. An Interceptor runs without it.
package memetcd

import (
	"context"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// historyLength is the number of events after which older ones may be compacted.
const historyLength = 1000

// Interceptor handles a write to keys in place of the server. It may call commit before it returns, later, or never. An error replaces the
// response. Without an error, it must have called commit.
type Interceptor func(keys []string, commit func()) error

// Server is an etcd server.
type Server struct {
	mu        sync.Mutex
	intercept Interceptor
	revision  int64
	// keys has the keys of values, sorted.
	keys   []string
	values map[string]*mvccpb.KeyValue
	// history has all events after the revision compacted.
	history   []*mvccpb.Event
	compacted int64
	watches   map[*watch]struct{}
	leases    map[clientv3.LeaseID]*lease
	lastLease clientv3.LeaseID
}

// New returns an empty server. It starts no goroutines.
func New() *Server {
	return &Server{
		revision: 1, values: make(map[string]*mvccpb.KeyValue), watches: make(map[*watch]struct{}), leases: make(map[clientv3.LeaseID]*lease),
	}
}

// Client returns a new client. A call that the server does not implement panics.
func (s *Server) Client() *clientv3.Client {
	c := clientv3.NewCtxClient(context.Background())
	c.KV, c.Watcher, c.Lease = clientv3.NewKVFromKVClient(kvClient{server: s}, c), watcher{server: s, closed: c.Ctx().Done()}, lessor{server: s}
	return c
}

// Intercept passes all further writes to f. nil removes it.
func (s *Server) Intercept(f Interceptor) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.intercept = f
}

// keyRange is [key, end), or only key if end is empty.
type keyRange struct{ key, end string }

func (r keyRange) contains(key string) bool { return key == r.key || key > r.key && key < r.end }

// keysIn returns a part of keys. It requires mu.
func (s *Server) keysIn(key, end []byte) []string {
	from, found := slices.BinarySearch(s.keys, string(key))
	to := from
	if len(end) > 0 {
		to, _ = slices.BinarySearch(s.keys, string(end))
	} else if found {
		to++
	}
	return s.keys[from:max(from, to)]
}

// eventsAfter returns the events of a range after a revision. It requires mu.
func (s *Server) eventsAfter(revision int64, r keyRange) (events []*mvccpb.Event, err error) {
	if revision < s.compacted {
		return nil, rpctypes.ErrGRPCCompacted
	}
	for _, e := range s.history {
		if e.GetKv().GetModRevision() > revision && r.contains(string(e.GetKv().GetKey())) {
			events = append(events, e)
		}
	}
	return events, nil
}

// put writes a value at the next revision. It requires mu.
func (s *Server) put(req *pb.PutRequest) *mvccpb.Event {
	key := string(req.GetKey())
	kv := &mvccpb.KeyValue{Key: req.GetKey(), Value: req.GetValue(), Lease: req.GetLease(), CreateRevision: s.revision + 1, ModRevision: s.revision + 1}
	if i, exists := slices.BinarySearch(s.keys, key); exists {
		kv.CreateRevision = s.values[key].GetCreateRevision()
	} else {
		s.keys = slices.Insert(s.keys, i, key)
	}
	if req.GetIgnoreLease() {
		kv.Lease = s.values[key].GetLease()
	}
	s.values[key] = kv
	return &mvccpb.Event{Type: mvccpb.Event_PUT, Kv: kv}
}

// remove deletes existing keys at the next revision. It requires mu.
func (s *Server) remove(keys []string) (events []*mvccpb.Event) {
	for _, key := range slices.Clone(keys) {
		i, _ := slices.BinarySearch(s.keys, key)
		s.keys = slices.Delete(s.keys, i, i+1)
		delete(s.values, key)
		events = append(events, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: s.revision + 1}})
	}
	return events
}

// publish completes the next revision, unless it has no events. It requires mu.
func (s *Server) publish(events []*mvccpb.Event) {
	if len(events) == 0 {
		return
	}
	if len(s.history) > 2*historyLength {
		s.compacted = s.history[historyLength-1].GetKv().GetModRevision()
		s.history = slices.Delete(s.history, 0, historyLength)
	}
	s.revision++
	s.history = append(s.history, events...)
	for w := range s.watches {
		w.add(events)
	}
}
