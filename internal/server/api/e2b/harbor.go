package e2b

import (
	"fmt"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

const (
	// harborTrialKey is in the metadata of Harbor's creates.
	harborTrialKey = "harbor.trial_name"
	// harborMaxWait leaves half of the SDK's request timeout for the start of the sandbox.
	harborMaxWait = 30 * time.Second
)

// createSandbox creates a sandbox, and adapts the refusals that Harbor gets. Harbor fails a trial after a request timeout or two 503s. It
// only waits for a 429 with the words of E2B's concurrency limit (_is_team_at_capacity in harbor/environments/e2b.py, version 0.26).
func (h *sandboxHandler) createSandbox(w http.ResponseWriter, r *http.Request, req sandboxes.CreateRequest) (types.Sandbox, error) {
	if req.Metadata[harborTrialKey] == "" {
		return h.sandboxes.Create(r.Context(), req)
	}
	req.MaxWait = harborMaxWait
	box, err := h.sandboxes.Create(r.Context(), req)
	full := errdefs.CodeOf(err) == errdefs.CodeNoCapacity && httpio.Status(err) == http.StatusServiceUnavailable
	limited := errdefs.RetryAfter(err) > 0 && httpio.Status(err) == http.StatusTooManyRequests
	if !full && !limited {
		return box, err
	}
	w.Header().Set(httpio.ShouldRetryHeader, "false") // the SDK's own retries share one request timeout
	if full {
		err = errdefs.WithCode(errdefs.CodeRateLimited, err)
	}
	return box, fmt.Errorf("the maximum number of concurrent sandboxes is reached: %w", err)
}
