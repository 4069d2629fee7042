package routetable

import (
	"context"
	"time"

	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

// Sync returns once the table has every change that the server made before the call. It gives up after CallTimeout, or if the server is
// unreachable or older than 0.6. The table's routes are then the best that are available.
//
// Concurrent callers share their queries, so any number of requests costs the server one query at a time.
func (t *Table) Sync(ctx context.Context) {
	called := time.Now()
	ctx, cancel := context.WithTimeout(ctx, t.cfg.CallTimeout)
	defer cancel()
	for ctx.Err() == nil {
		began, _, _ := t.syncs.Do(ctx, struct{}{}, func(ctx context.Context) (time.Time, error) {
			began := time.Now()
			t.catchUp(ctx)
			return began, nil
		})
		if !began.Before(called) { // an earlier query can miss the caller's change
			return
		}
	}
}

// catchUp queries the server's position, and waits until the watch has reached it.
func (t *Table) catchUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.CallTimeout)
	defer cancel()
	query := func() (*proxyv1.PositionResponse, error) { return t.server.Position(ctx, &proxyv1.PositionRequest{}) }
	var position *proxyv1.PositionResponse
	for ctx.Err() == nil {
		t.mu.RLock()
		name, version, advanced := t.name, t.version, t.advanced
		t.mu.RUnlock()
		if position == nil || position.GetTable() != name { // another server may have taken over
			var err error
			if position, err = callWithRetry(ctx, t, query); err != nil {
				return
			}
		}
		if position.GetTable() == name && version >= position.GetVersion() {
			return
		}
		select {
		case <-advanced:
		case <-ctx.Done():
		}
	}
}
