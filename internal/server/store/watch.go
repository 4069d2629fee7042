package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// retryDelay is the delay before a failed watch is restarted.
const retryDelay = 200 * time.Millisecond

// Watcher receives the records of one kind and their changes, in revision order and from one goroutine.
type Watcher[T any] struct {
	// Reset receives all records, initially and whenever changes may have been missed. Records that it lacks were deleted.
	Reset func(records []Record[T], revision int64)
	// Put receives a record that is new or changed.
	Put func(record Record[T])
	// Delete receives the name of a deleted record.
	Delete func(name string, revision int64)
}

// watch sends changes to w until ctx is done. It returns ctx's error, or ErrUnavailable once the store is closed.
func watch[T any](ctx context.Context, c collection[T], w Watcher[T]) error {
	for {
		records, rev, err := c.list(ctx)
		if err == nil {
			w.Reset(records, rev)
			err = follow(ctx, c, rev, w)
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case c.client.Ctx().Err() != nil:
			return errdefs.Unavailablef("watch %s: the store is closed", pluralOf(c.table))
		case errors.Is(err, rpctypes.ErrCompacted):
			continue // the changes since rev were compacted, so list again
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
		case <-c.client.Ctx().Done():
		}
	}
}

// follow sends the changes after rev to w, and returns the error that ended the watch.
func follow[T any](ctx context.Context, c collection[T], rev int64, w Watcher[T]) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for resp := range c.client.Watch(ctx, c.prefix, clientv3.WithPrefix(), clientv3.WithRev(rev+1)) {
		if err := resp.Err(); err != nil {
			return fmt.Errorf("watch %s: %w", pluralOf(c.table), err)
		}
		for _, ev := range resp.Events {
			if err := deliver(c, ev, w); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

func deliver[T any](c collection[T], ev *clientv3.Event, w Watcher[T]) error {
	if ev.Type == mvccpb.Event_DELETE {
		w.Delete(string(ev.Kv.GetKey()[len(c.prefix):]), ev.Kv.GetModRevision())
		return nil
	}
	r, err := c.decode(ev.Kv)
	if err != nil {
		return err
	}
	w.Put(r)
	return nil
}
