package v1

import (
	"math"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/retention"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/watch"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// eventHandler serves events.
type eventHandler struct {
	retention *retention.Manager
	sandboxes *sandboxes.Manager
	hub       *watch.Hub
	cluster   *cluster.Cluster
}

func eventRoutes(s *server.Server) []httpio.Route {
	h := &eventHandler{retention: s.Retention, sandboxes: s.Sandboxes, hub: s.Watch, cluster: s.Cluster}
	return httpio.Group("Events", []httpio.Route{
		{
			Method: "GET", Path: "/v1/events", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listEvents", Summary: "List events in order of ID.",
			Description: "Returns the newest events or, with since or after, the first events from that point.",
			Params: []httpio.Param{
				httpio.QueryParam[string]("sandbox", "Sandbox ID."),
				httpio.QueryParam[string]("type", "Event type, such as failed."),
				httpio.QueryParam[time.Time]("since", "Start of the time range."),
				httpio.QueryParam[int]("after", "Only events with a greater ID.").AtMost(math.MaxInt64),
				httpio.QueryParam[int]("limit", "Maximum number of results.").Between(1, cluster.MaxEvents, 100),
			},
			Responses: httpio.OK[[]client.Event](), Errors: []int{400},
		},
		{
			Method: "GET", Path: "/v1/watch", Handle: h.watch, Permission: rbac.Authenticated,
			ID: "watch", Summary: "Stream changes as server-sent events.",
			Description: "The event `hello` is sent first and after a gap; the client must then reload everything. The event `change` is sent at most every half second. " +
				"The stream ends when the session ends or the caller's permissions change.",
			Responses: httpio.Stream[client.WatchEvent]("text/event-stream"), Errors: []int{503},
		},
	})
}

func (h *eventHandler) list(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	q := cluster.EventQuery{Type: values.Get("type")}
	if id := values.Get("sandbox"); id != "" {
		if q.SandboxID, err = types.ParseSandboxID(id); err != nil {
			return err
		}
	}
	if q.Since, err = httpio.Time(values, "since"); err != nil {
		return err
	}
	limit, err := httpio.Int(values, "limit", 1, cluster.MaxEvents, 100)
	if err != nil {
		return err
	}
	q.Limit = int(limit)
	if q.After, err = httpio.Int(values, "after", 0, math.MaxInt64, 0); err != nil {
		return err
	}
	all, err := h.cluster.Events(r.Context(), q)
	if err != nil {
		return err
	}
	if httpio.CallerOf(r).Rights.Require("see", "sandboxes") != nil {
		for i := range all {
			all[i].Metadata = nil
		}
	}
	return httpio.JSON(w, http.StatusOK, each(all, webhook.Payload))
}
