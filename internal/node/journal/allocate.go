package journal

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Allocate allocates resources for something other than a sandbox, such as a VM. The allocation is not stored, so the caller must restore it
// with Adjust after each Open. Errors: ErrExhausted, with the missing resources in its text.
func (j *Journal) Allocate(ctx context.Context, what string, size types.Resources) error {
	return j.commit(ctx, false, func(_ context.Context, t *tx) error {
		if why := t.totals.shortfall(size, 0); why != "" {
			return errdefs.Exhaustedf("no capacity for %s: %s", what, why)
		}
		t.totals.Allocated.Resources = t.totals.Allocated.Resources.Add(size)
		return nil
	})
}

// Adjust changes the allocated resources without checking the capacity. Negative values free resources.
func (j *Journal) Adjust(ctx context.Context, by types.Resources) error {
	return j.commit(ctx, false, func(_ context.Context, t *tx) error {
		t.totals.Allocated.Resources = t.totals.Allocated.Resources.Add(by)
		return nil
	})
}
