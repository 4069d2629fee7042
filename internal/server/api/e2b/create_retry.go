package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// createSandbox creates a sandbox. A client that retries when the cluster is full gets refusals in the form that it expects.
func (h *sandboxHandler) createSandbox(w http.ResponseWriter, r *http.Request, req sandboxes.CreateRequest) (types.Sandbox, error) {
	maxWait, retries := adapters.RetriesWhenFull(req.Metadata)
	if !retries {
		return h.sandboxes.Create(r.Context(), req)
	}
	req.MaxWait = maxWait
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
	return box, adapters.Full(err)
}
