package memetcd

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watcher implements clientv3.Watcher for watches that start at a revision.
type watcher struct {
	clientv3.Watcher
	server *Server
	closed <-chan struct{}
}

// watch has the events that a client has not received yet. The server's mutex guards them.
type watch struct {
	keys    keyRange
	pending []*mvccpb.Event
	wake    chan struct{}
}

func (w *watch) add(events []*mvccpb.Event) {
	for _, e := range events {
		if w.keys.contains(string(e.GetKv().GetKey())) {
			w.pending = append(w.pending, e)
			select {
			case w.wake <- struct{}{}:
			default:
			}
		}
	}
}

func (watcher) Close() error { return nil }

func (c watcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	op, s, out := clientv3.OpGet(key, opts...), c.server, make(chan clientv3.WatchResponse, 1)
	w := &watch{keys: keyRange{key, string(op.RangeBytes())}, wake: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	missed, err := s.eventsAfter(op.Rev()-1, w.keys)
	if err != nil {
		out <- clientv3.WatchResponse{Canceled: true, CompactRevision: s.compacted}
		close(out)
		return out
	}
	w.add(missed)
	s.watches[w] = struct{}{}
	go func() {
		defer close(out)
		c.deliver(ctx, w, out)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watches, w)
	}()
	return out
}

// deliver sends events until the watch is canceled or the client is closed.
func (c watcher) deliver(ctx context.Context, w *watch, out chan<- clientv3.WatchResponse) {
	var next clientv3.WatchResponse
	for {
		wake, send := w.wake, out
		if len(next.Events) == 0 {
			send = nil
		} else {
			wake = nil
		}
		select {
		case <-wake:
			c.server.mu.Lock()
			next = clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: c.server.revision}, Events: w.pending}
			w.pending = nil
			c.server.mu.Unlock()
		case send <- next:
			next.Events = nil
		case <-ctx.Done():
			return
		case <-c.closed:
			return
		}
	}
}
