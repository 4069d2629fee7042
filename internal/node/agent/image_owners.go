package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/node/journal"
)

// largeIDs returns engine.Spec.LargeIDs for a sandbox.
func (gs *guests) largeIDs(ctx context.Context, r *journal.Record) []uint32 {
	if !r.Engine.SharesKernel() {
		return nil
	}
	im, _ := gs.images.Get(ctx, r.ImageDigest) // the start reports a missing image
	return im.LargeIDs
}
