package e2b

import (
	"errors"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

func (h *sandboxHandler) metrics(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	start, err := httpio.UnixTime(values, "start", time.Second)
	if err != nil {
		return err
	}
	end, err := httpio.UnixTime(values, "end", time.Second)
	if err != nil {
		return err
	}
	samples, err := h.sandboxes.Metrics(r.Context(), id, start, end)
	if err != nil {
		return err
	}
	out := make([]metricWire, 0, len(samples))
	for _, m := range samples {
		out = append(out, metricToWire(m))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// maxIDs limits the sandboxes in one metrics request.
const maxIDs = 100

// listMetrics returns the latest sample of each sandbox, and omits sandboxes that do not exist.
func (h *sandboxHandler) listMetrics(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	ids := commaSeparated(values["sandbox_ids"])
	if len(ids) == 0 || len(ids) > maxIDs {
		return errdefs.Invalidf("sandbox_ids names %d sandboxes: expected 1 to %d comma-separated IDs", len(ids), maxIDs)
	}
	out := struct {
		Sandboxes map[string]metricWire `json:"sandboxes"`
	}{Sandboxes: make(map[string]metricWire, len(ids))}
	for _, text := range ids {
		id, err := types.ParseSandboxID(text)
		if err != nil {
			return err
		}
		samples, err := h.sandboxes.Metrics(r.Context(), id, time.Time{}, time.Time{})
		if errors.Is(err, errdefs.ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if len(samples) > 0 {
			out.Sandboxes[text] = metricToWire(samples[len(samples)-1])
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}
