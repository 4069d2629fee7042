package v1

import (
	"iter"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/report"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// reportHandler serves the records of sandboxes, and reports of them.
type reportHandler struct{ sandboxes *sandboxes.Manager }

func reportRoutes(s *server.Server) []httpio.Route {
	h := &reportHandler{sandboxes: s.Sandboxes}
	filters := append(sandboxFilters(),
		httpio.QueryParam[time.Time]("since", "Only sandboxes that started at or after this time."),
		httpio.QueryParam[time.Time]("until", "Only sandboxes that started before this time."))
	return httpio.Group("Records", []httpio.Route{
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/record", Handle: h.record, Permission: rbac.ViewProject,
			ID: "getSandboxRecord", Summary: "Get the record of a sandbox, also after its end.",
			Description: "The commands include their text if the project stores it, and the caller may use sandboxes.",
			Params:      []httpio.Param{httpio.PathParam("id", "Sandbox ID.")},
			Responses:   httpio.OK[client.SandboxRecord](), Errors: []int{404, 503},
		},
		{
			Method: "GET", Path: "/v1/report", Handle: h.report, Permission: rbac.ViewProject,
			ID: "getReport", Summary: "Summarize the records of the matching sandboxes.",
			Params: filters, Responses: httpio.OK[client.Report](), Errors: []int{400, 503},
		},
		{
			Method: "GET", Path: "/v1/report/records", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listSandboxRecords", Summary: "List the records of the matching sandboxes, newest first, without their latest commands.",
			Params: slices.Concat(filters, pageParams()), Responses: httpio.OK[[]client.SandboxRecord](), Errors: []int{400, 503},
			ResponseHeaders: []httpio.Param{httpio.HeaderParam[string](client.NextTokenHeader, "Token for the next page. Absent on the last page.")},
		},
		{
			Method: "GET", Path: "/v1/report/csv", Handle: h.csv, Permission: rbac.ViewProject,
			ID: "exportSandboxRecords", Summary: "Export the records of the matching sandboxes as CSV.",
			Params: filters, Responses: httpio.Raw("text/csv"), Errors: []int{400, 503},
		},
	})
}

func (h *reportHandler) record(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	found, err := h.sandboxes.Record(r.Context(), id)
	if err != nil {
		return err
	}
	out := recordToWire(found)
	if httpio.CallerOf(r).Rights.Require("use", "sandboxes") != nil {
		for i := range out.Commands.Latest {
			out.Commands.Latest[i].Text = ""
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// matching returns the records that a request selects, and its page size.
func (h *reportHandler) matching(r *http.Request, paged bool) (all iter.Seq2[*sandboxrecord.Record, error], limit int, err error) {
	values, err := httpio.Query(r)
	if err != nil {
		return nil, 0, err
	}
	if !paged {
		values.Del("next")
		values.Del("limit")
	}
	q, err := listQuery(values)
	if err != nil {
		return nil, 0, err
	}
	if q.StartedAfter, err = httpio.Time(values, "since"); err != nil {
		return nil, 0, err
	}
	until, err := httpio.Time(values, "until")
	if err != nil {
		return nil, 0, err
	}
	for _, t := range []time.Time{q.StartedAfter, until} {
		if !t.IsZero() && (t.Year() < 1970 || t.Year() > 2200) {
			return nil, 0, errdefs.Invalidf("time %s: must be in the years 1970 to 2200", t.Format(time.RFC3339))
		}
	}
	if !until.IsZero() && !until.After(q.StartedAfter) {
		return nil, 0, errdefs.Invalidf("until %s: must be later than since %s", until.Format(time.RFC3339), q.StartedAfter.Format(time.RFC3339))
	}
	all, err = h.sandboxes.Records(r.Context(), q, until)
	return all, q.Limit, err
}

func (h *reportHandler) report(w http.ResponseWriter, r *http.Request) error {
	all, _, err := h.matching(r, false)
	if err != nil {
		return err
	}
	b := report.NewBuilder(time.Now())
	for record, err := range all {
		if err != nil {
			return err
		}
		b.Add(record)
	}
	return httpio.JSON(w, http.StatusOK, reportToWire(b.Finish()))
}

func (h *reportHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, limit, err := h.matching(r, true)
	if err != nil {
		return err
	}
	page := []client.SandboxRecord{}
	for record, err := range all {
		if err != nil {
			return err
		}
		if page = append(page, recordToWire(record)); len(page) == limit {
			w.Header().Set(client.NextTokenHeader, cluster.EncodeNext(record.StartedAt.UnixNano(), string(record.ID)))
			break
		}
	}
	return httpio.JSON(w, http.StatusOK, page)
}
