package e2b

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

const maxEvents, maxEventOffset = 100, 1_000_000

// eventHandler serves the lifecycle events of sandboxes.
type eventHandler struct {
	cluster  *cluster.Cluster
	webhooks *webhook.Manager
}

func eventRoutes(s *server.Server) []httpio.Route {
	h := &eventHandler{cluster: s.Cluster, webhooks: s.Webhooks}
	return []httpio.Route{
		{Method: "GET", Path: "/events/sandboxes", Handle: h.list, Permission: rbac.ViewProject, Summary: "List the lifecycle events of all sandboxes.", Params: maximums{"limit": maxEvents, "offset": maxEventOffset}.params()},
		{Method: "GET", Path: "/events/sandboxes/{id}", Handle: h.list, Permission: rbac.ViewProject, Summary: "List a sandbox's lifecycle events.", Params: maximums{"limit": maxEvents, "offset": maxEventOffset}.params()},
	}
}

// eventWire is webhook.LifecycleEvent with the field names of the API.
type eventWire struct {
	ID          string         `json:"id"`
	Version     string         `json:"version"`
	Type        string         `json:"type"`
	Timestamp   time.Time      `json:"timestamp"`
	Category    string         `json:"eventCategory"`
	Label       string         `json:"eventLabel"`
	Data        map[string]any `json:"eventData"`
	SandboxID   string         `json:"sandboxId"`
	ExecutionID string         `json:"sandboxExecutionId"`
	TemplateID  string         `json:"sandboxTemplateId"`
	BuildID     string         `json:"sandboxBuildId"`
	TeamID      string         `json:"sandboxTeamId"`
}

func (h *eventHandler) list(w http.ResponseWriter, r *http.Request) error {
	q, err := eventQuery(r)
	if err != nil {
		return err
	}
	events, err := h.cluster.Events(r.Context(), q)
	if err != nil {
		return err
	}
	out := make([]eventWire, len(events))
	for i, e := range events {
		payload, err := h.webhooks.Lifecycle(r.Context(), e)
		if err != nil {
			return err
		}
		out[i] = eventWire(payload)
	}
	if !q.Oldest {
		slices.Reverse(out)
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func eventQuery(r *http.Request) (cluster.EventQuery, error) {
	const defaultEvents = 10
	values, err := httpio.Query(r)
	limit, limitErr := httpio.Int(values, "limit", 1, maxEvents, defaultEvents)
	offset, offsetErr := httpio.Int(values, "offset", 0, maxEventOffset, 0)
	oldest, orderErr := httpio.Bool(values, "orderAsc")
	kinds, typesErr := webhook.LifecycleTypes(commaList(values["types"]))
	q := cluster.EventQuery{Types: kinds, Oldest: oldest, Offset: int(offset), Limit: int(limit)}
	if err == nil && r.PathValue("id") != "" {
		q.SandboxID, err = sandboxID(r)
	}
	return q, cmp.Or(err, limitErr, offsetErr, orderErr, typesErr)
}

// commaList returns the entries of a query parameter that is repeated, has commas, or both.
func commaList(values []string) []string {
	return strings.FieldsFunc(strings.Join(values, ","), func(c rune) bool { return c == ',' })
}
