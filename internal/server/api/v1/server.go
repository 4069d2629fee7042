package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/servers"
)

// serverHandler serves the servers.
type serverHandler struct {
	servers *servers.Manager
}

func serverRoutes(s *server.Server) []httpio.Route {
	h := &serverHandler{servers: s.Servers}
	return httpio.Group("Servers", []httpio.Route{
		{
			Method: "GET", Path: "/v1/servers", Handle: h.list, Permission: rbac.ViewCluster,
			ID: "listServers", Summary: "List the servers by name, with the leader and their replication lag.",
			Responses: httpio.OK[client.ServerList](), Errors: []int{501},
		},
		{
			Method: "DELETE", Path: "/v1/servers/{id}", Handle: h.remove, Permission: rbac.AdminCluster,
			ID: "removeServer", Summary: "Remove a server that is not the leader, and the node on its host.",
			Params: []httpio.Param{
				httpio.PathParam("id", "Server ID or name."),
				httpio.QueryParam[bool]("force", "Abandon the sandboxes, volumes and VMs of its node."),
			},
			Responses: httpio.NoContent(), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/servers/step-down", Handle: h.stepDown, Permission: rbac.OperateCluster,
			ID: "stepDown", Summary: "Make the leader finish its requests and hand over to a standby.",
			Description: "The response names that standby and does not wait for the handover.",
			Request:     httpio.JSONBody[client.StepDownRequest]().OrEmpty(), Responses: httpio.OK[client.Server](), Errors: []int{400, 404, 409, 501},
		},
	})
}

func (h *serverHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.servers.List(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, ServersToWire(all))
}

func (h *serverHandler) remove(w http.ResponseWriter, r *http.Request) error {
	force, err := httpio.Bool(r.URL.Query(), "force")
	if err != nil {
		return err
	}
	if err := h.servers.Remove(r.Context(), r.PathValue("id"), force); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *serverHandler) stepDown(w http.ResponseWriter, r *http.Request) error {
	var body client.StepDownRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	next, err := h.servers.StepDown(r.Context(), body.To)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, serverToWire(next))
}

// ServersToWire converts the servers to the response of GET /v1/servers.
func ServersToWire(o servers.Overview) client.ServerList {
	return client.ServerList{Servers: each(o.Servers, serverToWire), Term: o.Term.String(), FaultTolerance: o.FaultTolerance, Warnings: o.Warnings}
}

func serverToWire(s servers.Status) client.Server {
	return client.Server{
		ID: s.ID, Name: s.Name, Version: s.Version, Address: s.Address, NodeID: string(s.Node), Role: string(s.Role), State: string(s.State),
		Lag: s.Lag, MissingImages: s.MissingImages, LastSeenAt: s.LastSeenAt.UTC(),
	}
}
