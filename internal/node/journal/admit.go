package journal

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Admit allocates resources for a sandbox and writes its record in one transaction, so that allocations never exceed the capacity. If the
// record's idempotency key was seen before, it returns the earlier record and sets earlier. Errors: ErrExhausted, with the missing
// resources in its text; ErrInvalid; ErrConflict for an ID in use. Soft.
func (j *Journal) Admit(ctx context.Context, r Record) (admitted Record, earlier bool, err error) {
	if err := validate(&r); err != nil {
		return Record{}, false, err
	}
	admitted = r
	err = j.commit(ctx, false, func(ctx context.Context, t *tx) error {
		if r.IdempotencyKey != "" {
			seen, err := t.read(ctx, t.stmt.byKey, r.IdempotencyKey)
			if err == nil {
				admitted, earlier = seen, true
				return nil
			}
			if !errors.Is(err, sql.ErrNoRows) {
				return err
			}
		}
		if why := t.totals.shortfall(r.Resources, t.opt.MaxSandboxes); why != "" {
			return errdefs.Exhaustedf("no capacity for sandbox %s: %s", r.ID, why)
		}
		return t.insert(ctx, &admitted)
	})
	if err != nil {
		return Record{}, false, err
	}
	return admitted, earlier, nil
}

func validate(r *Record) error {
	if _, err := types.ParseSandboxID(string(r.ID)); err != nil {
		return err
	}
	if r.State != types.StateCreating {
		return errdefs.Invalidf("sandbox %s: a new record must be %s, not %q", r.ID, types.StateCreating, r.State)
	}
	if n := r.Resources; n.MilliCPU <= 0 || n.MemoryBytes <= 0 || n.DiskBytes < 0 || n.GPUs < 0 {
		return errdefs.Invalidf("sandbox %s: resources %+v: millicores and memory must be above zero", r.ID, n)
	}
	return nil
}

func (t *tx) insert(ctx context.Context, r *Record) error {
	if _, err := t.get(ctx, r.ID); err == nil {
		return errdefs.Conflictf("sandbox %s exists", r.ID)
	} else if !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	if err := t.claimGPUs(r, nil); err != nil {
		return err
	}
	raw, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode record %s: %w", r.ID, err)
	}
	if _, err := t.stmt.insert.ExecContext(ctx, string(r.ID), keyOf(r), raw); err != nil {
		return fmt.Errorf("insert record %s: %w", r.ID, err)
	}
	t.totals.count(r, 1)
	return nil
}

// NeededToResume returns the free capacity that a paused sandbox needs. An interrupted one needs no disk capacity: it was admitted before, and
// its own checkpoint may have lowered the capacity since.
func (r *Record) NeededToResume() types.Resources {
	need := r.Resources
	if r.Interrupted {
		need.DiskBytes = 0
	}
	return need
}

// keepsRoom reports whether a sandbox holds no memory, and is about to run again without a request.
func (r *Record) keepsRoom() bool {
	return r.Interrupted && !r.Damaged && (r.Inactive() || r.Recoverable())
}

// KeptFor returns the part of Kept that a sandbox may allocate. r is its stored record, because a rollback changes the cause as it resumes.
func (l *Totals) KeptFor(r *Record) Amount {
	switch {
	case !r.Interrupted:
		return Amount{}
	case r.Cause == types.CauseRestart:
		return l.Kept
	default:
		return Amount{Sandboxes: l.Kept.Sandboxes - l.Restarting.Sandboxes, Resources: l.Kept.Resources.Sub(l.Restarting.Resources)}
	}
}

// ReusableBy returns what a running sandbox may count as free in order to boot with a size. Kept limits only the resources that grow.
func (l *Totals) ReusableBy(r *Record, size types.Resources) Amount {
	kept := l.Kept
	if size.MilliCPU > r.Resources.MilliCPU {
		kept.Resources.MilliCPU = 0
	}
	if size.MemoryBytes > r.Resources.MemoryBytes {
		kept.Resources.MemoryBytes = 0
	}
	if size.GPUs > r.Resources.GPUs {
		kept.Resources.GPUs = 0
	}
	return kept.add(r.Resources)
}

// without returns the totals with an amount less allocated.
func (l *Totals) without(freed Amount) *Totals {
	out := *l
	out.Allocated = Amount{Sandboxes: l.Allocated.Sandboxes - freed.Sandboxes, Resources: l.Allocated.Resources.Sub(freed.Resources)}
	return &out
}

// shortfall describes the resources that are missing for a request, or returns "" if it fits.
func (l *Totals) shortfall(request types.Resources, limit int) string {
	var why []string
	lack := func(what string, request, used, capacity int64, show func(int64) string) {
		if request > max(0, capacity-used) {
			why = append(why, fmt.Sprintf("%s: %s requested, %s of %s free (setting overcommit-%s)",
				what, show(request), show(max(0, capacity-used)), show(capacity), strings.ToLower(what)))
		}
	}
	used, sandboxes := l.Allocated.Resources.Add(l.Kept.Resources), l.Allocated.Sandboxes+l.Kept.Sandboxes
	lack("memory", request.MemoryBytes, used.MemoryBytes, l.Capacity.MemoryBytes, types.FormatBytes)
	lack("CPU", request.MilliCPU, used.MilliCPU, l.Capacity.MilliCPU, showCores)
	lack("disk", request.DiskBytes, used.DiskBytes, l.Capacity.DiskBytes, types.FormatBytes)
	if free := max(0, l.Capacity.GPUs-used.GPUs); request.GPUs > free {
		why = append(why, fmt.Sprintf("GPUs: %d requested, %d of %d free", request.GPUs, free, l.Capacity.GPUs))
	}
	if request.DiskBytes > l.Capacity.DiskBytes {
		why = append(why, "only the space above reserved-disk counts: free disk space, or lower that setting")
	}
	if limit > 0 && sandboxes >= limit {
		why = append(why, fmt.Sprintf("sandboxes: %d of at most %d exist (setting max-sandboxes)", sandboxes, limit))
	}
	if len(why) == 0 {
		return ""
	}
	return fmt.Sprintf("%s; %d sandboxes are allocated, %d of them warm",
		strings.Join(why, "; "), sandboxes, l.Warm.Sandboxes)
}

// Fits reports whether a sandbox of the given size would be admitted now.
func (j *Journal) Fits(request types.Resources) bool {
	l := j.Totals()
	return l.shortfall(request, j.opt.MaxSandboxes) == ""
}

// Shortfall describes what a sandbox of the given size would lack if every warm one and a further amount were gone, or returns "".
func (j *Journal) Shortfall(request types.Resources, freed Amount) string {
	l := j.Totals()
	rest := l.without(l.Warm).without(freed)
	rest.Warm = Amount{}
	return rest.shortfall(request, j.opt.MaxSandboxes)
}

func showCores(n int64) string { return fmt.Sprintf("%.2f cores", float64(n)/1000) }
