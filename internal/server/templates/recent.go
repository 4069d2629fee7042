package templates

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// recentTTL limits how long Recent misses a write that the store applied after it had timed out.
const recentTTL = 30 * time.Second

// listing is a result of Recent. changes is the cache's count from before the read.
type listing struct {
	all     []types.Template
	changes uint64
	at      time.Time
}

// Recent returns the templates of all projects, oldest first, for callers that poll. It reads the store only after a change or recentTTL.
// Callers share the result and must not modify it.
func (ts *templates) Recent(ctx context.Context) ([]types.Template, error) {
	ts.cache.mu.Lock()
	changes, writing := ts.cache.changes, ts.cache.writes > 0
	ts.cache.mu.Unlock()
	if last := ts.recent.Load(); last != nil && last.changes == changes && !writing && time.Since(last.at) < recentTTL {
		return last.all, nil
	}
	all, err := ts.Records.Templates(ctx)
	if err == nil {
		ts.recent.Store(&listing{all: all, changes: changes, at: time.Now()})
	}
	return all, err
}
