package imagecache

import (
	"context"
	"time"
)

// Collect runs one collection as if it were the given time.
func (c *Cache) Collect(ctx context.Context, now time.Time) error { return c.collect(ctx, now) }
