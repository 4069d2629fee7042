package e2b

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// maxLogs is the maximum and the default number of entries in a response.
const maxLogs = 1000

// logsLegacy returns each entry twice, as text and as an object.
func (h *sandboxHandler) logsLegacy(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	start, err := httpio.UnixTime(values, "start", time.Millisecond)
	if err != nil {
		return err
	}
	limit, err := httpio.Int(values, "limit", 1, maxLogs, maxLogs)
	if err != nil {
		return err
	}
	entries, err := h.sandboxes.Logs(r.Context(), id, start, int(limit), httpio.CallerOf(r).MayUse())
	if err != nil {
		return err
	}
	out := struct {
		Logs    []lineWire `json:"logs"`
		Entries []logWire  `json:"logEntries"`
	}{Logs: make([]lineWire, 0, len(entries)), Entries: make([]logWire, 0, len(entries))}
	for _, e := range entries {
		line, err := lineToWire(e)
		if err != nil {
			return err
		}
		out.Logs = append(out.Logs, line)
		out.Entries = append(out.Entries, logToWire(e))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// levels lists the log levels in ascending order.
//
//nolint:gochecknoglobals // a table, never written
var levels = []string{"debug", "info", "warn", "error"}

// logQuery is the query of the current log routes.
type logQuery struct {
	cursor   time.Time
	backward bool
	limit    int
	level    string
	search   string
}

func readLogQuery(r *http.Request) (logQuery, error) {
	values, err := httpio.Query(r)
	if err != nil {
		return logQuery{}, err
	}
	q := logQuery{level: values.Get("level"), search: values.Get("search")}
	if q.cursor, err = httpio.UnixTime(values, "cursor", time.Millisecond); err != nil {
		return logQuery{}, err
	}
	limit, err := httpio.Int(values, "limit", 1, maxLogs, maxLogs)
	if err != nil {
		return logQuery{}, err
	}
	q.limit = int(limit)
	if q.level != "" && !slices.Contains(levels, q.level) {
		return logQuery{}, errdefs.Invalidf("level %.20q: must be one of %s", q.level, strings.Join(levels, ", "))
	}
	switch direction := values.Get("direction"); direction {
	case "", "forward":
	case "backward":
		q.backward = true
	default:
		return logQuery{}, errdefs.Invalidf("direction %.20q: must be forward or backward", direction)
	}
	return q, nil
}

func (q *logQuery) matches(e wire.LogEntry) bool {
	return slices.Index(levels, e.Level) >= slices.Index(levels, q.level) && strings.Contains(e.Message, q.search) &&
		(!q.backward || q.cursor.IsZero() || !e.Time.After(q.cursor))
}

// logs reads forward from the cursor, or backward from it.
func (h *sandboxHandler) logs(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	q, err := readLogQuery(r)
	if err != nil {
		return err
	}
	start := q.cursor
	if q.backward {
		start = time.Time{}
	}
	entries, err := h.sandboxes.Logs(r.Context(), id, start, sandboxes.MaxLogEntries, httpio.CallerOf(r).MayUse())
	if err != nil {
		return err
	}
	if q.backward {
		slices.Reverse(entries)
	}
	out := struct {
		Logs []logWire `json:"logs"`
	}{Logs: []logWire{}}
	for _, e := range entries {
		if len(out.Logs) == q.limit {
			break
		}
		if q.matches(e) {
			out.Logs = append(out.Logs, logToWire(e))
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}
