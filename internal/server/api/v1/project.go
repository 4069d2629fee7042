package v1

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/ceiling"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// projectHandler serves projects.
type projectHandler struct {
	projects *projects.Manager
	webhooks *webhook.Manager
	secrets  *secrets.Manager
	ceilings *ceiling.Manager
}

func projectRoutes(s *server.Server) []httpio.Route {
	h := &projectHandler{projects: s.Projects, webhooks: s.Webhooks, secrets: s.Secrets, ceilings: s.Ceilings}
	projectParam := httpio.PathParam("name", "Project name.")
	return httpio.Group("Projects", []httpio.Route{
		{
			Method: "GET", Path: "/v1/projects", Handle: h.list, Permission: rbac.ViewCluster,
			ID: "listProjects", Summary: "List projects with their resource counts.",
			Responses: httpio.OK[[]client.Project](),
		},
		{
			Method: "POST", Path: "/v1/projects", Handle: h.create, Permission: rbac.AdminCluster,
			ID: "createProject", Summary: "Create a project.",
			Request: httpio.JSONBody[client.CreateProjectRequest](), Responses: httpio.Created[client.Project](), Errors: []int{400, 409},
		},
		{
			Method: "GET", Path: "/v1/projects/{name}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getProject", Summary: "Get a project with its resource counts, quota and usage.",
			Description: "A project's keys can only read that project.",
			Params:      []httpio.Param{projectParam},
			Responses:   httpio.OK[client.Project](), Errors: []int{404},
		},
		{
			Method: "PATCH", Path: "/v1/projects/{name}", Handle: h.update, Permission: rbac.AdminCluster,
			ID: "updateProject", Summary: "Update a project's quota, or the defaults of its sandboxes.",
			Description: "Running sandboxes are affected only by `services`. The response waits until the online nodes enforce those.",
			Params:      []httpio.Param{projectParam},
			Request:     httpio.JSONBody[client.UpdateProjectRequest](), Responses: httpio.OK[client.Project](), Errors: []int{400, 404, 503},
		},
		{
			Method: "DELETE", Path: "/v1/projects/{name}", Handle: h.delete, Permission: rbac.AdminCluster,
			ID: "deleteProject", Summary: "Delete an empty project.",
			Description: "The project `default` cannot be deleted.",
			Params:      []httpio.Param{projectParam},
			Responses:   httpio.NoContent(), Errors: []int{404, 409},
		},
		{
			Method: "PUT", Path: "/v1/projects/{name}/egress", Handle: h.setCeiling, Permission: rbac.AdminCluster,
			ID: "setEgressCeiling", Summary: "Set a project's outbound ceiling, and apply it to its sandboxes and VMs.",
			Params: []httpio.Param{projectParam}, Request: httpio.JSONBody[client.EgressCeiling](), Responses: httpio.NoContent(), Errors: []int{400, 404, 503},
		},
		{
			Method: "DELETE", Path: "/v1/projects/{name}/egress", Handle: h.setCeiling, Permission: rbac.AdminCluster,
			ID: "removeEgressCeiling", Summary: "Remove a project's outbound ceiling. Sandboxes and VMs retain their rules.",
			Params: []httpio.Param{projectParam}, Responses: httpio.NoContent(), Errors: []int{404},
		},
		{
			Method: "GET", Path: "/v1/usage", Handle: h.listUsage, Permission: rbac.ViewProject,
			ID: "listUsage", Summary: "List daily usage, by UTC day and project.",
			Params: []httpio.Param{
				httpio.QueryParam[time.Time]("since", "Start of the time range; the day that contains it is included. Default: the last 30 days."),
				httpio.QueryParam[time.Time]("until", "End of the time range, exclusive."),
			},
			Responses: httpio.OK[[]client.Usage](), Errors: []int{400},
		},
	})
}

func (h *projectHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.projects.List(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, projectToWire))
}

func (h *projectHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateProjectRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	if err := h.secrets.Purge(r.Context(), types.ParseProject(body.Name)); err != nil {
		return err
	}
	p, err := h.projects.Create(r.Context(), body.Name, body.Description, httpio.CallerOf(r).Key())
	if err != nil {
		return err
	}
	httpio.SetCreated(r, p.Name.String())
	return httpio.JSON(w, http.StatusCreated, projectToWire(p))
}

// get responds with 404 if a project's key requests another project.
func (h *projectHandler) get(w http.ResponseWriter, r *http.Request) error {
	name, own := r.PathValue("name"), types.ScopeOf(r.Context())
	if !own.Unconfined() && !httpio.CallerOf(r).Role.Covers(types.KeyAdmin) && types.ParseProject(name) != own.Project() {
		return errdefs.NotFoundf("project %q does not exist", name)
	}
	p, err := h.projects.Get(r.Context(), name)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, projectToWire(p))
}

func (h *projectHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateProjectRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	var p projects.Project
	defaults := projects.DefaultsChange{
		CheckpointEvery: body.CheckpointEvery, Engine: body.Engine, ConvertSaves: body.ConvertSaves,
		CreateWait: body.CreateWait, BuildEnv: body.BuildEnv, ImageUser: body.ImageUser, ImageMode: body.ImageMode, Services: body.Services,
		RetainPaused: body.RetainPaused, RetainSnapshots: body.RetainSnapshots, RetainTemplates: body.RetainTemplates, CommandText: body.CommandText,
	}
	err := h.projects.CheckDefaults(defaults)
	if err == nil && (body.Quota != client.QuotaUpdate{} || defaults == projects.DefaultsChange{}) {
		p, err = h.projects.SetQuota(r.Context(), r.PathValue("name"), projects.QuotaChange(body.Quota))
	}
	if err == nil && (defaults != projects.DefaultsChange{}) {
		p, err = h.projects.SetDefaults(r.Context(), r.PathValue("name"), defaults)
	}
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, projectToWire(p))
}

func (h *projectHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.projects.Delete(r.Context(), r.PathValue("name")); err != nil {
		return err
	}
	h.webhooks.DeleteProject(r.Context(), types.ParseProject(r.PathValue("name")))
	ctx, p := context.WithoutCancel(r.Context()), types.ParseProject(r.PathValue("name"))
	if err := errors.Join(h.secrets.Purge(ctx, p), h.ceilings.Set(ctx, p, nil)); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *projectHandler) setCeiling(w http.ResponseWriter, r *http.Request) error {
	var body *client.EgressCeiling
	if r.Method == http.MethodPut {
		body = &client.EgressCeiling{}
		if err := httpio.Read(w, r, body); err != nil {
			return err
		}
	}
	p := types.ParseProject(r.PathValue("name"))
	if err := h.projects.Check(r.Context(), p); err != nil {
		return err
	}
	if err := h.ceilings.Set(r.Context(), p, (*types.EgressCeiling)(body)); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func projectToWire(p projects.Project) client.Project {
	return client.Project{
		Name: p.Name.String(), Description: p.Description, CreatedAt: p.CreatedAt, CreatedBy: p.CreatedBy,
		Quota: quotaToWire(p.Quota), Use: useToWire(p.Use), EgressCeiling: (*client.EgressCeiling)(p.Ceiling), CheckpointEvery: p.Defaults.CheckpointEvery,
		Services: servicesToWire(p.Defaults.Services),
		Engine:   p.Defaults.Engine, ConvertSaves: p.Defaults.ConvertSaves, CreateWait: p.Defaults.CreateWait, BuildEnv: p.Defaults.RetainedBuildEnv(), ImageUser: p.Defaults.ImageUser,
		ImageMode: string(p.Defaults.ImageMode), ImageNameMode: string(p.Defaults.ModeOfImageNames()), CommandText: p.Defaults.CommandText,
		RetainPaused: p.Defaults.Retention.Paused.Period, RetainSnapshots: p.Defaults.Retention.Snapshots.Period, RetainTemplates: p.Defaults.Retention.Templates.Period,
		Sandboxes: p.Sandboxes, Templates: p.Templates, Snapshots: p.Snapshots, Volumes: p.Volumes, Networks: p.Networks, VMs: p.VMs, Images: p.Images, Workshops: p.Workshops, Keys: p.Keys, Users: p.Users,
	}
}

func servicesToWire(list string) *[]string {
	if list == "" {
		return nil
	}
	return new(strings.Split(list, ","))
}

// quotaToWire returns nil if the quota has no limits.
func quotaToWire(q types.Quota) *client.Quota {
	if q == (types.Quota{}) {
		return nil
	}
	out := client.Quota(q)
	return &out
}

func useToWire(u types.QuotaUse) *client.QuotaUsage {
	return &client.QuotaUsage{Sandboxes: u.Sandboxes, MilliCPU: u.MilliCPU, MemoryBytes: u.MemoryBytes, DiskBytes: u.DiskBytes, GPUs: u.GPUs}
}
