package v1

import (
	"cmp"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/utilization"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// nodeHandler serves nodes.
type nodeHandler struct {
	nodes   *nodes.Manager
	vms     *vms.Manager
	history *utilization.History
}

func nodeRoutes(s *server.Server) []httpio.Route {
	h := &nodeHandler{nodes: s.Nodes, vms: s.VMs, history: s.Utilization}
	nodeParam := httpio.PathParam("id", "Node ID or name.")
	return httpio.Group("Nodes", []httpio.Route{
		{
			Method: "GET", Path: "/v1/nodes", Handle: h.list, Permission: rbac.ViewCluster,
			ID: "listNodes", Summary: "List nodes by name.",
			Responses: httpio.OK[[]client.Node](),
		},
		{
			Method: "GET", Path: "/v1/nodes/{id}", Handle: h.get, Permission: rbac.ViewCluster,
			ID: "getNode", Summary: "Get a node.",
			Params:    []httpio.Param{nodeParam},
			Responses: httpio.OK[client.Node](), Errors: []int{404},
		},
		{
			Method: "GET", Path: "/v1/utilization", Handle: h.getUtilization, Permission: rbac.ViewCluster,
			ID: "getUtilization", Summary: "Get the last hour of physical CPU, memory and disk use, oldest first.",
			Description: "The history starts again when the server restarts or the leader changes.",
			Params:      []httpio.Param{httpio.QueryParam[string]("node", "Node ID or name. Default: the sum of all nodes that are not down.")},
			Responses:   httpio.OK[[]client.UtilizationSample](), Errors: []int{404},
		},
		{
			Method: "PATCH", Path: "/v1/nodes/{id}", Handle: h.update, Permission: rbac.OperateCluster,
			ID: "updateNode", Summary: "Change a node's labels and taints, or cordon or uncordon it.",
			Params:  []httpio.Param{nodeParam},
			Request: httpio.JSONBody[client.UpdateNodeRequest](), Responses: httpio.OK[client.Node](), Errors: []int{400, 404, 409},
		},
		h.allowRoute(nodeParam),
		{
			Method: "DELETE", Path: "/v1/nodes/{id}", Handle: h.remove, Permission: rbac.OperateCluster,
			ID: "removeNode", Summary: "Remove a node from the cluster.",
			Description: "Its paused sandboxes are first recovered from their replicas. If it is down, the others return to their replicated recovery points.",
			Params:      []httpio.Param{nodeParam, httpio.QueryParam[bool]("force", "Remove the node even if it has sandboxes, and kill them.")},
			Responses:   httpio.NoContent(), Errors: []int{400, 404, 409},
		},
		{
			Method: "POST", Path: "/v1/nodes/{id}/evacuate", Handle: h.evacuate, Permission: rbac.OperateCluster,
			ID: "evacuateNode", Summary: "Save a node's sandboxes on other nodes or in the bucket, and shut down its VMs.",
			Description: "The request returns by the deadline. The node then starts nothing until it is uncordoned or its daemon restarts.",
			Params:      []httpio.Param{nodeParam},
			Request:     httpio.JSONBody[client.EvacuateNodeRequest]().OrEmpty(), Responses: httpio.OK[client.Evacuation](), Errors: []int{400, 404, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/nodes/{id}/drain", Handle: h.drain, Permission: rbac.OperateCluster,
			ID: "drainNode", Summary: "Move a node's sandboxes to other nodes.",
			Description: "The request returns immediately. The node's field drain reports the progress.",
			Params:      []httpio.Param{nodeParam},
			Request:     httpio.JSONBody[client.DrainNodeRequest]().OrEmpty(), Responses: httpio.OK[client.Node](), Errors: []int{400, 404},
		},
		{
			Method: "GET", Path: "/v1/nodes/{id}/drain-plan", Handle: h.planDrain, Permission: rbac.OperateCluster,
			ID: "planDrain", Summary: "List what a drain would move, leave or kill.",
			Description: "The request changes nothing. It evaluates each move by itself, against the current capacity.",
			Params: []httpio.Param{
				nodeParam, httpio.QueryParam[bool]("all", "Plan a drain that also moves VMs and mounted local volumes."),
				httpio.QueryParam[bool]("force", "Plan a drain that kills the sandboxes that cannot move."),
			},
			Responses: httpio.OK[[]client.DrainStep](), Errors: []int{400, 404},
		},
	})
}

func (h *nodeHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.nodes.ListNodes(r.Context())
	if err != nil {
		return err
	}
	hosts := h.vms.Hosts()
	return httpio.JSON(w, http.StatusOK, each(all, func(n cluster.Node) client.Node { return nodeToWire(n, hosts) }))
}

func (h *nodeHandler) getUtilization(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	var n cluster.Node
	if err == nil && q.Get("node") != "" {
		n, err = h.nodes.GetNode(r.Context(), q.Get("node"))
	}
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(h.history.Of(n.ID, time.Now()), func(s utilization.Sample) client.UtilizationSample {
		return client.UtilizationSample{Time: s.Time, Total: resourcesToWire(s.Total), Used: resourcesToWire(s.Used), Contention: s.Contention}
	}))
}

func (h *nodeHandler) get(w http.ResponseWriter, r *http.Request) error {
	n, err := h.nodes.GetNode(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, nodeToWire(n, h.vms.Hosts()))
}

func (h *nodeHandler) allowRoute(nodeParam httpio.Param) httpio.Route {
	return httpio.Route{
		Method: "PUT", Path: "/v1/nodes/{id}/allowed-projects", Handle: h.allow, Permission: rbac.AdminCluster,
		ID: "allowProjects", Summary: "Set the projects that a dedicated node may serve.", Params: []httpio.Param{nodeParam},
		Request: httpio.JSONBody[client.AllowProjectsRequest](), Responses: httpio.OK[client.Node](), Errors: []int{400, 404, 409},
	}
}

func (h *nodeHandler) allow(w http.ResponseWriter, r *http.Request) error {
	var body client.AllowProjectsRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.All == (len(body.Projects) > 0) {
		return errdefs.Invalidf("specify either projects or all")
	}
	n, err := h.nodes.AllowProjects(r.Context(), r.PathValue("id"), body.Projects)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, nodeToWire(n, h.vms.Hosts()))
}

func (h *nodeHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateNodeRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	n, err := h.nodes.UpdateNode(r.Context(), r.PathValue("id"), nodes.NodeChange{
		Labels: body.Labels, AddTaints: each(body.AddTaints, taintFromWire), RemoveTaints: each(body.RemoveTaints, taintFromWire),
		Cordoned: body.Cordoned, Reason: body.Reason, Owner: types.CordonOwner(body.CordonOwner),
	})
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, nodeToWire(n, h.vms.Hosts()))
}

func (h *nodeHandler) remove(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	force, err := httpio.Bool(values, "force")
	if err != nil {
		return err
	}
	if err := h.nodes.RemoveNode(r.Context(), r.PathValue("id"), force); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *nodeHandler) drain(w http.ResponseWriter, r *http.Request) error {
	var body client.DrainNodeRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	timeout, err := httpio.Seconds("timeout_seconds", body.TimeoutSeconds)
	if err != nil {
		return err
	}
	n, err := h.nodes.DrainNode(r.Context(), r.PathValue("id"), nodes.DrainRequest{
		Timeout: timeout, MaxParallel: body.MaxParallel, Force: body.Force, All: body.All, Reason: body.Reason, Owner: types.CordonOwner(body.CordonOwner),
	})
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, nodeToWire(n, h.vms.Hosts()))
}

func (h *nodeHandler) planDrain(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	all, allErr := httpio.Bool(values, "all")
	force, err := httpio.Bool(values, "force")
	if err = cmp.Or(allErr, err); err != nil {
		return err
	}
	steps, err := h.nodes.PlanDrain(r.Context(), r.PathValue("id"), nodes.DrainRequest{All: all, Force: force})
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(steps, func(s nodes.DrainStep) client.DrainStep {
		return client.DrainStep{Kind: s.Kind, ID: s.ID, Name: s.Name, Action: s.Action, Reason: s.Reason}
	}))
}

func drainToWire(p *cluster.DrainProgress) *client.Drain {
	if p == nil {
		return nil
	}
	w := &client.Drain{
		StartedAt: p.StartedAt.UTC(), Deadline: p.Deadline, DoneAt: p.DoneAt, Error: p.Error, Force: p.Force, All: p.All,
		Moved: p.Moved, Ended: p.Ended, Left: p.Left, MovedVolumes: p.MovedVolumes, MovedVMs: p.MovedVMs, Stuck: p.Stuck, Waiting: p.Waiting,
	}
	for _, f := range p.Failed {
		w.Failed = append(w.Failed, client.DrainFailure{ID: string(f.ID), Reason: f.Reason})
	}
	return w
}

func taintFromWire(t client.Taint) types.Taint {
	return types.Taint{Key: t.Key, Value: t.Value, Effect: types.TaintEffect(t.Effect)}
}

func taintToWire(t types.Taint) client.Taint {
	return client.Taint{Key: t.Key, Value: t.Value, Effect: string(t.Effect)}
}

func nodeToWire(n cluster.Node, hosts *scheduler.VMHosts) client.Node {
	host := hosts.ByNode[n.ID]
	w := client.Node{
		ID: string(n.ID), Name: n.Name, State: string(n.State), Version: n.Version, Architecture: n.Architecture,
		Kernel: n.Kernel, Engines: n.Engines, Labels: n.Labels, Capacity: resourcesToWire(n.Capacity),
		Allocated: resourcesToWire(n.Allocated), Sandboxes: n.Sandboxes, Warm: n.Warm, Creating: n.Creating,
		RegisteredAt: n.RegisteredAt, LastSeenAt: n.LastSeenAt, StateAt: n.StateAt.UTC(),
		OwnLabels: n.Settings.Labels, Cordoned: n.Settings.Cordoned, CordonReason: n.Settings.Reason, CordonOwner: string(n.Settings.Owner()), Failures: n.Failures,
		Taints: each(n.Settings.Taints, taintToWire), UsedCPU: n.UsedCPU, UsedMemory: n.UsedMemory, UsedDisk: n.UsedDisk,
		DiskPressure: n.DiskPressure, ClockAheadSeconds: n.ClockAhead.Seconds(), Contention: n.Contention,
		Problems: each(n.Problems, func(p cluster.HostProblem) client.HostProblem { return client.HostProblem(p) }),
		Address:  n.Address, CPUFeatures: n.CPUFeatures, Machine: resourcesToWire(n.Machine), Drain: drainToWire(n.Drain),
		VMs: host.Count, VMMemoryBytes: host.Memory, VMMemoryLimitBytes: host.MemoryLimit, ContainerProjects: n.Projects.Names(),
	}
	if d := n.Settings.Dedication; d != nil {
		w.AllowedProjects = d.Allowed.Names()
	}
	if w.Engines == nil {
		w.Engines = []string{}
	}
	return w
}
