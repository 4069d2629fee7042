package quota

import (
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Change is a partial update of a quota. A nil field is unchanged, and 0 removes the limit, or a project's GPUs.
type Change struct {
	Sandboxes        *int64
	MilliCPU         *int64
	MemoryBytes      *int64
	DiskBytes        *int64
	CreatesPerMinute *int64
	GPUs             *int64
}

// maxCreatesPerMinute limits memory use, because the time of each create is stored.
const maxCreatesPerMinute = 100_000

// minBytes is the smallest memory or disk limit. A smaller value probably lacks its unit.
const minBytes = 1 << 20

// Apply updates q. Errors: ErrInvalid.
func (c Change) Apply(q *types.Quota) error {
	for _, part := range []struct {
		name string
		to   *int64
		of   *int64
	}{
		{"sandboxes", c.Sandboxes, &q.Sandboxes},
		{"milli_cpu", c.MilliCPU, &q.MilliCPU},
		{"memory_bytes", c.MemoryBytes, &q.MemoryBytes},
		{"disk_bytes", c.DiskBytes, &q.DiskBytes},
		{"creates_per_minute", c.CreatesPerMinute, &q.CreatesPerMinute},
		{"gpus", c.GPUs, &q.GPUs},
	} {
		switch {
		case part.to == nil:
		case *part.to < 0:
			return errdefs.Invalidf("%s %d: must be positive, or 0 for no limit", part.name, *part.to)
		case strings.HasSuffix(part.name, "_bytes") && *part.to > 0 && *part.to < minBytes:
			return errdefs.Invalidf("%s %d: must be at least 1 MiB; specify a unit, as in 4GiB", part.name, *part.to)
		default:
			*part.of = *part.to
		}
	}
	if q.CreatesPerMinute > maxCreatesPerMinute {
		return errdefs.Invalidf("creates_per_minute %d: must be at most %d, or 0 for no limit", q.CreatesPerMinute, maxCreatesPerMinute)
	}
	return nil
}
