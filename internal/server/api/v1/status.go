package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// statusHandler serves the cluster status and the OpenAPI document.
type statusHandler struct {
	sandboxes *sandboxes.Manager
	cluster   *cluster.Cluster
	templates *templates.Manager
	// backups is nil on a node.
	backups server.Backups
}

func statusRoutes(s *server.Server) []httpio.Route {
	h := &statusHandler{sandboxes: s.Sandboxes, cluster: s.Cluster, templates: s.Templates, backups: s.Backups}
	return httpio.Group("Status", []httpio.Route{
		{
			Method: "GET", Path: "/v1/openapi.json", Handle: serveOpenAPI, Permission: rbac.ViewProject,
			ID: "getOpenAPI", Summary: "Get this OpenAPI document.",
			Responses: httpio.OK[map[string]any](),
		},
		{
			Method: "GET", Path: "/v1/status", Handle: h.get, Permission: rbac.ViewStatus,
			ID: "getStatus", Summary: "Get an overview of the cluster.",
			Responses: httpio.OK[client.Status](),
		},
	})
}

func (h *statusHandler) get(w http.ResponseWriter, r *http.Request) error {
	st, err := h.sandboxes.Status(r.Context())
	if err != nil {
		return err
	}
	out := statusToWire(st)
	if !httpio.CallerOf(r).Rights.May("/v1/sandboxes", r.Header.Get(client.ProjectHeader)) {
		out.MachinesAlone, out.Sandboxes, out.Templates, out.Outdated, out.Frozen = true, map[string]int{}, 0, nil, 0
	}
	if h.backups != nil && httpio.CallerOf(r).Rights.May("/v1/restore", "") { // cluster administrators
		last := h.backups.Status()
		out.Backup, out.RestorePending = &client.BackupStatus{CreatedAt: last.At, Location: last.Location, Error: last.Error, Node: (*client.NodeBackup)(last.Node)}, h.cluster.Restoring.Load()
		out.ImageFormat, out.OldTemplates = types.ImageFormat, h.templates.Old(r.Context())
		if out.OldAgents, err = h.templates.CountOldAgents(r.Context()); err != nil {
			return err
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func outdatedToWire(o sandboxes.Outdated) *client.Outdated {
	if o.Count == 0 {
		return nil
	}
	w := &client.Outdated{Count: o.Count, Items: []client.OutdatedItem{}}
	for i := range o.Sandboxes {
		b := &o.Sandboxes[i]
		w.Items = append(w.Items, client.OutdatedItem{Kind: "sandbox", Name: string(b.ID), Project: b.Project.String(), GVisor: b.GVisor()})
	}
	for _, b := range o.Builds {
		w.Items = append(w.Items, client.OutdatedItem{Kind: string(b.Kind), Name: b.Name, Project: b.Project.String(), GVisor: b.GVisor})
	}
	return w
}
