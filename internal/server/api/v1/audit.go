package v1

import (
	"cmp"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/projects"
)

// auditHandler serves the audit log.
type auditHandler struct {
	audit    Audit
	projects *projects.Manager
}

func auditRoutes(a Audit, ps *projects.Manager) []httpio.Route {
	h := &auditHandler{audit: a, projects: ps}
	return httpio.Group("Audit log", []httpio.Route{
		{
			Method: "GET", Path: "/v1/audit", Handle: h.list, Permission: rbac.AdminProject,
			ID: "listAudit", Summary: "List changes and denied requests, newest last.",
			Description: "A cluster administrator who selects no project gets the records of all projects.",
			Params: []httpio.Param{
				httpio.QueryParam[time.Time]("since", "Start of the time range."),
				httpio.QueryParam[time.Time]("until", "End of the time range, exclusive."),
				httpio.QueryParam[string]("key", "Key ID or name, or `local` for root on the server."),
				httpio.QueryParam[string]("user", "User who owns the key or session."),
				httpio.QueryParam[string]("verb", "One of see, create, use, change and remove."),
				httpio.QueryParam[string]("resource", "Resource type, such as sandboxes or keys."),
				httpio.QueryParam[string]("operation", "Route, such as POST /v2/sandboxes."),
				httpio.QueryParam[string]("outcome", "Outcome of the request.").OneOf("done", "refused", "failed"),
				httpio.QueryParam[int]("after", "Return the first records after this line instead of the newest records.").AtMost(math.MaxInt64 / 2),
				httpio.QueryParam[int]("limit", "Maximum number of results.").Between(1, audit.MaxEntries, 100),
			},
			Responses: httpio.OK[[]client.AuditRecord](), Errors: []int{400, 501},
		},
		{
			Method: "GET", Path: "/v1/audit/verify", Handle: h.verify, Permission: rbac.AdminCluster,
			ID: "verifyAudit", Summary: "Verify the integrity of the audit log.",
			Responses: httpio.OK[client.AuditReport](), Errors: []int{501},
		},
	})
}

// checkEnabled returns ErrUnsupported if there is no audit log, as on a node, whose API only serves root.
func (h *auditHandler) checkEnabled() error {
	if h.audit.Log == nil {
		return errdefs.Unsupportedf("this host has no audit log: query the server")
	}
	return nil
}

// list returns the records of the caller's project. A cluster administrator who selects no project gets those of all projects.
func (h *auditHandler) list(w http.ResponseWriter, r *http.Request) error {
	if err := h.checkEnabled(); err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	q := audit.Query{Scope: types.ScopeOf(r.Context()), Key: values.Get("key"), User: strings.ToLower(values.Get("user")), Operation: strings.Join(strings.Fields(values.Get("operation")), " "), Outcome: values.Get("outcome")}
	if q.Operations, err = h.audit.patterns(values.Get("verb"), values.Get("resource")); err != nil {
		return err
	}
	if q.Scope.Unconfined() && r.Header.Get(client.ProjectHeader) == "" {
		q.Scope = types.Scope{}
	}
	if q.Since, err = httpio.Time(values, "since"); err != nil {
		return err
	}
	if q.Since, err = h.projects.LimitSince(r.Context(), q.Scope, q.Since); err != nil {
		return err
	}
	if q.Until, err = httpio.Time(values, "until"); err != nil {
		return err
	}
	limit, err := httpio.Int(values, "limit", 1, audit.MaxEntries, 100)
	if err != nil {
		return err
	}
	q.Limit = int(limit)
	if q.After, err = httpio.Int(values, "after", 0, math.MaxInt64/2, 0); err != nil {
		return err
	}
	q.Within = !httpio.CallerOf(r).Role.Covers(types.KeyAdmin)
	all, err := h.audit.Query(r.Context(), q)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, auditToWire))
}

// patterns returns the route patterns whose action matches the verb and the resource. If both are empty, it returns nil.
func (a *Audit) patterns(verb, resource string) (map[string]bool, error) {
	if verb == "" && resource == "" {
		return nil, nil //nolint:nilnil // nil means no filter
	}
	want, err := rbac.ParseAction(cmp.Or(verb, rbac.See), cmp.Or(resource, "sandboxes"))
	if err != nil {
		return nil, err
	}
	out := make(map[string]bool)
	for pattern, does := range a.Actions {
		if (verb == "" || does.Verb == want.Verb) && (resource == "" || does.Resource == want.Resource) {
			out[pattern] = true
		}
	}
	return out, nil
}

func (h *auditHandler) verify(w http.ResponseWriter, r *http.Request) error {
	if err := h.checkEnabled(); err != nil {
		return err
	}
	report, err := h.audit.Verify(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.AuditReport{
		First: report.First, Last: report.Last, Since: report.Since, Found: report.Found,
		Problems: each(report.Problems, func(p audit.Problem) client.AuditProblem { return client.AuditProblem(p) }),
	})
}

func auditToWire(e audit.Entry) client.AuditRecord {
	return client.AuditRecord{
		Line: e.Line, Time: e.Time, Key: e.Key, KeyName: e.KeyName, Role: string(e.Role), User: e.User, KeyProject: e.KeyProject.String(), Project: e.Project.String(),
		Client: e.Client, Operation: e.Operation, On: e.On, Made: e.Made, RequestID: e.RequestID, Outcome: e.Outcome(), Status: e.Status, Reason: e.Reason,
		Times: e.Times,
	}
}
