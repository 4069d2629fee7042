package journal

import (
	"context"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// A sandbox claims its GPUs in the transaction that allocates its resources. A pause is committed while the guest still exists, so the claim
// lasts until ReleaseGPUs, or until the sandbox has ended.

// claimGPUs sets the GPUs of a record that replaces one with the given claim.
func (t *tx) claimGPUs(r *Record, claimed []string) error {
	switch r.GPUs = claimed; {
	case r.State.Ended():
		r.GPUs = nil
	case r.Inactive() || r.Resources.GPUs == 0 || len(claimed) > 0:
	default:
		for i, address := range t.opt.GPUs {
			if int64(len(r.GPUs)) < r.Resources.GPUs && t.totals.ClaimedGPUs&(1<<i) == 0 {
				r.GPUs = append(r.GPUs, address)
			}
		}
		if int64(len(r.GPUs)) < r.Resources.GPUs {
			return errdefs.Exhaustedf("no capacity for sandbox %s: %d GPUs requested, %d free", r.ID, r.Resources.GPUs, len(r.GPUs))
		}
	}
	return nil
}

// countGPUs marks a record's GPUs as claimed or as free, and returns their number. It ignores those that the node no longer offers.
func (l *Totals) countGPUs(r *Record, claimed bool) (n int64) {
	for _, address := range r.GPUs {
		switch i := slices.Index(l.GPUs, address); {
		case i < 0:
			continue
		case claimed:
			l.ClaimedGPUs |= 1 << i
		default:
			l.ClaimedGPUs &^= 1 << i
		}
		n++
	}
	return n
}

// KeepsGPUs reports whether a sandbox that no longer runs still has GPUs, which ReleaseGPUs frees.
func (r *Record) KeepsGPUs() bool { return len(r.GPUs) > 0 && r.Inactive() }

// ReleaseGPUs frees the GPUs of an inactive sandbox whose guest is gone. Errors: ErrNotFound. Soft: after a crash, the node stops the guest
// and releases them again.
func (j *Journal) ReleaseGPUs(ctx context.Context, r Record) (Record, error) {
	err := j.commit(ctx, false, func(ctx context.Context, t *tx) error {
		stored, err := t.get(ctx, r.ID)
		if err != nil || !stored.KeepsGPUs() {
			return err
		}
		t.totals.count(&stored, -1)
		stored.GPUs, r.GPUs = nil, nil
		t.totals.count(&stored, 1)
		return t.put(ctx, &stored)
	})
	return r, err
}
