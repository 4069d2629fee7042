package e2b

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// latestUsage is in the year 2242, in Unix seconds.
const latestUsage = 1 << 33

// teamMetric is E2B's TeamMetric.
type teamMetric struct {
	ConcurrentSandboxes int64     `json:"concurrentSandboxes"`
	SandboxStartRate    float64   `json:"sandboxStartRate"`
	Timestamp           time.Time `json:"timestamp"`
	TimestampUnix       int64     `json:"timestampUnix"`
}

// maxTeamMetric is E2B's MaxTeamMetric.
type maxTeamMetric struct {
	Timestamp     time.Time `json:"timestamp"`
	TimestampUnix int64     `json:"timestampUnix"`
	Value         float64   `json:"value"`
}

func (h *teamHandler) metrics(w http.ResponseWriter, r *http.Request) error {
	all, _, err := h.usage(r)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, all)
}

func (h *teamHandler) maxMetric(w http.ResponseWriter, r *http.Request) error {
	all, since, err := h.usage(r)
	if err != nil {
		return err
	}
	var value func(teamMetric) float64
	switch metric := r.URL.Query().Get("metric"); metric {
	case "concurrent_sandboxes":
		value = func(m teamMetric) float64 { return float64(m.ConcurrentSandboxes) }
	case "sandbox_start_rate":
		value = func(m teamMetric) float64 { return m.SandboxStartRate }
	default:
		return errdefs.Invalidf("metric %.40q: must be concurrent_sandboxes or sandbox_start_rate", metric)
	}
	most := maxTeamMetric{Timestamp: since, TimestampUnix: since.Unix()}
	for _, m := range all {
		if v := value(m); v > most.Value {
			most = maxTeamMetric{Timestamp: m.Timestamp, TimestampUnix: m.TimestampUnix, Value: v}
		}
	}
	return httpio.JSON(w, http.StatusOK, most)
}

// usage returns the usage of the caller's project for each interval of the requested range, which defaults to the last day.
func (h *teamHandler) usage(r *http.Request) (all []teamMetric, since time.Time, err error) {
	if err := checkTeam(r); err != nil {
		return nil, since, err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return nil, since, err
	}
	end, err := httpio.Int(values, "end", 0, latestUsage, time.Now().Unix())
	if err != nil {
		return nil, since, err
	}
	start, err := httpio.Int(values, "start", 0, latestUsage, max(0, end-24*60*60))
	if err != nil {
		return nil, since, err
	}
	since = time.Unix(start, 0).UTC()
	used, err := h.projects.Usage(r.Context(), types.UsageStep, since, time.Unix(end, 0))
	all = make([]teamMetric, 0, len(used))
	for _, u := range used {
		all = append(all, teamMetric{
			ConcurrentSandboxes: u.Most, SandboxStartRate: float64(u.Made) / types.UsageStep.Seconds(), Timestamp: u.Since, TimestampUnix: u.Since.Unix(),
		})
	}
	return all, since, err
}
