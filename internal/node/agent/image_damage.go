package agent

import (
	"context"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// imageUpkeep maintains the image store.
type imageUpkeep interface {
	Recover(ctx context.Context) error
	SetFormat(format int64)
	Scrub(ctx context.Context, withdraw func(digest string))
}

// scrubImages deletes each damaged image once nothing uses it, until ctx is done. The node then registers again without the image, so that
// the server uses another copy.
func (a *Agent) scrubImages(ctx context.Context) {
	counted := map[string]bool{}
	a.images.Scrub(ctx, func(digest string) {
		if !counted[digest] {
			counted[digest] = true
			a.metrics.badImages.Inc()
		}
		deleted, err := a.artifacts.Withdraw(ctx, digest)
		if err != nil && ctx.Err() == nil {
			a.log.WarnContext(ctx, "damaged image not withdrawn", slog.String("image", digest), slog.Any("err", err))
		}
		a.pools.markStale(func(k poolKey, _ types.TemplateID) bool { return k.Digest == digest })
		if deleted {
			delete(counted, digest)
			a.log.WarnContext(ctx, "damaged image removed", slog.String("image", digest))
			a.withdrawals.Add(1)
			a.wakeReporters()
		}
	})
}
