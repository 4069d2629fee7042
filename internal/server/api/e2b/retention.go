package e2b

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// E2B's limits for the retention of a paused sandbox, in seconds.
const (
	minRetention = 3600
	maxRetention = 100 * 365 * 24 * 3600
)

// retentionBody is how long a sandbox may stay paused. Null means no limit.
type retentionBody struct {
	PausedRetentionSeconds *int64 `json:"pausedRetentionSeconds" maximum:"3153600000"`
}

// parseRetention returns 0 for no limit.
func parseRetention(seconds *int64) (time.Duration, error) {
	if seconds == nil {
		return 0, nil
	}
	if *seconds < minRetention || *seconds > maxRetention {
		return 0, errdefs.Invalidf("pausedRetentionSeconds %d: must be %d (an hour) to %d (100 years), or null", *seconds, minRetention, int64(maxRetention))
	}
	return time.Duration(*seconds) * time.Second, nil
}

func (h *sandboxHandler) setRetention(w http.ResponseWriter, r *http.Request) error {
	var body retentionBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	period, err := parseRetention(body.PausedRetentionSeconds)
	if err != nil {
		return err
	}
	if err := h.retention.SetSandboxPeriod(r.Context(), id, period); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// retainNew gives a new sandbox its period. If that fails, it kills the sandbox, whose data could otherwise outlive the period.
func (h *sandboxHandler) retainNew(ctx context.Context, id types.SandboxID, period time.Duration) error {
	if period == 0 {
		return nil
	}
	ctx = context.WithoutCancel(ctx) // both calls have deadlines
	if err := h.retention.SetSandboxPeriod(ctx, id, period); err != nil {
		return errors.Join(err, h.sandboxes.Kill(ctx, id))
	}
	return nil
}
