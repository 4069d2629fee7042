package e2b

import (
	"cmp"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// totalsWire is either a bucket, which has a timestamp, or the sum of its buckets.
type totalsWire struct {
	Timestamp  time.Time          `json:"timestamp,omitzero"`
	Total      int64              `json:"total"`
	Failed     int64              `json:"failed"`
	DurationMs map[string]float64 `json:"durationMs"`
	Buckets    []totalsWire       `json:"buckets,omitzero"`
}

func totalsToWire(t webhook.Totals, start time.Time, buckets []totalsWire) totalsWire {
	ms := func(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
	return totalsWire{
		Timestamp: start, Total: t.Count, Failed: t.Failed, Buckets: buckets,
		DurationMs: map[string]float64{"minimum": ms(t.Min), "average": ms(t.Sum) / float64(max(1, t.Count)), "maximum": ms(t.Max)},
	}
}

// stats returns the hours that overlap the requested range.
func (h *webhookHandler) stats(w http.ResponseWriter, r *http.Request) error {
	found, err := h.find(r)
	values, queryErr := httpio.Query(r)
	start, startErr := httpio.Time(values, "start")
	end, endErr := httpio.Time(values, "end")
	if err := cmp.Or(err, queryErr, startErr, endErr); err != nil {
		return err
	}
	end = cmp.Or(end, time.Now())
	start = cmp.Or(start, end.Add(-24*time.Hour))
	if !start.Before(end) || end.Sub(start).Truncate(time.Hour) > webhook.StatsPeriod {
		return errdefs.Invalidf("start %s: must be before end, by at most 7 days", start.Format(time.RFC3339))
	}
	sum, buckets := webhook.Totals{}, []totalsWire{}
	for _, hour := range found.Hours {
		if hour.Start.Before(end) && hour.Start.Add(time.Hour).After(start) {
			sum.Add(hour.Totals)
			buckets = append(buckets, totalsToWire(hour.Totals, hour.Start, nil))
		}
	}
	return httpio.JSON(w, http.StatusOK, totalsToWire(sum, time.Time{}, buckets))
}
