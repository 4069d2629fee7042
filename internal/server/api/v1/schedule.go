package v1

import (
	"cmp"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// schedulerHandler serves the scheduling policy.
type schedulerHandler struct {
	sandboxes *sandboxes.Manager
	nodes     *nodes.Manager
}

func schedulerRoutes(s *server.Server) []httpio.Route {
	h := &schedulerHandler{sandboxes: s.Sandboxes, nodes: s.Nodes}
	return httpio.Group("Scheduler", []httpio.Route{
		{
			Method: "GET", Path: "/v1/scheduler", Handle: h.get, Permission: rbac.ViewCluster,
			ID: "getScheduler", Summary: "Get the active scheduling policy.",
			Responses: httpio.OK[client.Scheduler](),
		},
		{
			Method: "PUT", Path: "/v1/scheduler", Handle: h.set, Permission: rbac.OperateCluster,
			ID: "setScheduler", Summary: "Set the scheduling policy.",
			Description: "It overrides the daemon's settings and survives restarts.",
			Request:     httpio.JSONBody[client.SchedulerPolicy](), Responses: httpio.OK[client.Scheduler](), Errors: []int{400},
		},
		{
			Method: "DELETE", Path: "/v1/scheduler", Handle: h.reset, Permission: rbac.OperateCluster,
			ID: "resetScheduler", Summary: "Revert to the scheduling policy in the daemon's settings.",
			Responses: httpio.OK[client.Scheduler](),
		},
		{
			Method: "POST", Path: "/v1/schedule/explain", Handle: h.explain, Permission: rbac.ViewCluster, Flags: httpio.ReadOnly | httpio.ForProject,
			ID: "explainSchedule", Summary: "Explain which nodes could run a sandbox, and why the others cannot.",
			Description: "Nothing is created.",
			Request:     httpio.JSONBody[client.ExplainScheduleRequest]().OrEmpty(), Responses: httpio.OK[client.Schedule](), Errors: []int{400, 404},
		},
	})
}

func (h *schedulerHandler) get(w http.ResponseWriter, _ *http.Request) error {
	policy, source := h.nodes.SchedulerPolicy()
	return httpio.JSON(w, http.StatusOK, client.Scheduler{Source: source, Policy: policyToWire(policy)})
}

func (h *schedulerHandler) set(w http.ResponseWriter, r *http.Request) error {
	body := client.SchedulerPolicy{Weights: client.DefaultSchedulerWeights()}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	policy, err := policyFromWire(body)
	if err != nil {
		return err
	}
	if err := h.nodes.SetSchedulerPolicy(r.Context(), policy); err != nil {
		return err
	}
	return h.get(w, r)
}

func (h *schedulerHandler) reset(w http.ResponseWriter, r *http.Request) error {
	if err := h.nodes.ResetSchedulerPolicy(r.Context()); err != nil {
		return err
	}
	return h.get(w, r)
}

func policyToWire(p nodes.SchedulerPolicy) client.SchedulerPolicy {
	return client.SchedulerPolicy{
		Strategy: string(p.Strategy), Sample: p.Sample, PrioritySelectNum: p.PrioritySelectNum,
		LeastSelectName: string(p.LeastSelectName), MaxCreating: p.MaxCreating, MaxFailures: p.MaxFailures,
		FailureHalfLifeSeconds: int64(p.FailureHalfLife / time.Second), Overcommit: client.SchedulerFactors(p.Overcommit),
		Reserved: resourcesToWire(p.Reserved), Weights: client.SchedulerWeights(p.Weights),
	}
}

func policyFromWire(w client.SchedulerPolicy) (nodes.SchedulerPolicy, error) {
	halfLife, err := httpio.Seconds("failure_half_life_seconds", w.FailureHalfLifeSeconds)
	p := nodes.SchedulerPolicy{
		Sample: w.Sample, PrioritySelectNum: w.PrioritySelectNum, MaxCreating: w.MaxCreating, MaxFailures: w.MaxFailures,
		FailureHalfLife: halfLife, Reserved: types.Resources(w.Reserved),
	}
	p.Strategy, p.LeastSelectName = nodes.Strategy(w.Strategy), nodes.Selection(w.LeastSelectName)
	p.Overcommit, p.Weights = nodes.Overcommit(w.Overcommit), nodes.Weights(w.Weights)
	return p, cmp.Or(err, cluster.CheckMaximums(p.Reserved))
}

func (h *schedulerHandler) explain(w http.ResponseWriter, r *http.Request) error {
	var body client.ExplainScheduleRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	found, err := h.sandboxes.ExplainSchedule(r.Context(), sandboxes.ScheduleQuery{
		Template: body.Template, Resources: types.Resources(body.Resources), Metadata: body.Metadata,
	})
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Schedule{
		Template: found.Template, Resources: resourcesToWire(found.Resources), Strategy: string(found.Policy.Strategy),
		Sample: found.Policy.Sample, Fits: found.Fits, Nodes: each(found.Nodes, scheduledToWire),
	})
}

func scheduledToWire(n cluster.ScheduledNode) client.ScheduledNode {
	return client.ScheduledNode{
		ID: string(n.Node), Name: n.Name, Accepted: n.Accepted(), Reason: n.Reason(), Score: n.Score,
		Free: resourcesToWire(n.Free), Limit: resourcesToWire(n.Limit), Fits: n.Fits(),
	}
}
