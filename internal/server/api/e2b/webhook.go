package e2b

import (
	"math"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// webhookHandler serves the webhooks in E2B's format. It does not see the others.
type webhookHandler struct {
	projects *projects.Manager
	webhooks *webhook.Manager
}

func webhookRoutes(s *server.Server) []httpio.Route {
	h := &webhookHandler{projects: s.Projects, webhooks: s.Webhooks}
	return []httpio.Route{
		{Method: "GET", Path: "/events/webhooks", Handle: h.list, Permission: rbac.AdminProject, Summary: "List the webhooks in E2B's format."},
		{Method: "POST", Path: "/events/webhooks", Handle: h.create, Permission: rbac.AdminProject, Summary: "Create a webhook in E2B's format.", Request: httpio.JSONBody[webhookBody]()},
		{Method: "GET", Path: "/events/webhooks/{id}", Handle: h.get, Permission: rbac.AdminProject, Summary: "Get a webhook."},
		{Method: "PATCH", Path: "/events/webhooks/{id}", Handle: h.update, Permission: rbac.AdminProject, Summary: "Update a webhook.", Request: httpio.JSONBody[webhookBody]()},
		{Method: "DELETE", Path: "/events/webhooks/{id}", Handle: h.delete, Permission: rbac.AdminProject, Summary: "Delete a webhook."},
		{Method: "GET", Path: "/events/webhooks/{id}/deliveries", Handle: h.deliveries, Permission: rbac.AdminProject, Summary: "List a webhook's recent attempts, by event.", Params: maximums{"limit": maxEvents, "cursor": math.MaxInt64}.params()},
		{Method: "GET", Path: "/events/webhooks/{id}/stats", Handle: h.stats, Permission: rbac.AdminProject, Summary: "Get a webhook's hourly totals."},
	}
}

type webhookWire struct {
	ID        string    `json:"id"`
	TeamID    string    `json:"teamId"`
	Name      string    `json:"name"`
	URL       string    `json:"url"`
	Enabled   bool      `json:"enabled"`
	Events    []string  `json:"events"`
	CreatedAt time.Time `json:"createdAt"`
}

func webhookToWire(h webhook.Hook) webhookWire {
	return webhookWire{ID: h.ID, TeamID: h.Project.String(), Name: h.Name, URL: h.URL, Enabled: !h.Off, Events: webhook.LifecycleNames(h.Events), CreatedAt: stamp(h.CreatedAt)}
}

type webhookBody struct {
	Name    *string  `json:"name"`
	URL     *string  `json:"url"`
	Enabled *bool    `json:"enabled"`
	Events  []string `json:"events"`
	Secret  *string  `json:"signatureSecret"`
}

func readWebhook(w http.ResponseWriter, r *http.Request) (webhook.Change, error) {
	var body webhookBody
	if err := httpio.Read(w, r, &body); err != nil {
		return webhook.Change{}, err
	}
	c := webhook.Change{
		URL: body.URL, Enabled: body.Enabled, E2B: &webhook.E2BChange{Name: body.Name, Secret: body.Secret}, Anywhere: httpio.CallerOf(r).Role.Covers(types.KeyAdmin),
	}
	kinds, err := webhook.LifecycleTypes(body.Events)
	if body.Events != nil {
		c.Events = &kinds
	}
	return c, err
}

func (h *webhookHandler) list(w http.ResponseWriter, r *http.Request) error {
	out := []webhookWire{}
	for _, s := range h.webhooks.List(r.Context()) {
		if s.Hook.E2B {
			out = append(out, webhookToWire(s.Hook))
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *webhookHandler) create(w http.ResponseWriter, r *http.Request) error {
	c, err := readWebhook(w, r)
	if err != nil {
		return err
	}
	if c.Events == nil || c.E2B.Secret == nil {
		return errdefs.Invalidf("a webhook needs name, url, events and signatureSecret")
	}
	hook, err := h.webhooks.Create(r.Context(), c)
	if err != nil {
		return err
	}
	if err := h.projects.Check(r.Context(), hook.Project); err != nil { // the project was just deleted
		h.webhooks.DeleteProject(r.Context(), hook.Project)
		return err
	}
	httpio.SetCreated(r, hook.ID)
	return httpio.JSON(w, http.StatusCreated, webhookToWire(hook))
}

func (h *webhookHandler) find(r *http.Request) (webhook.Status, error) {
	s, err := h.webhooks.Get(r.Context(), r.PathValue("id"))
	if err == nil && !s.Hook.E2B {
		err = errdefs.NotFoundf("webhook %s is not in E2B's format: use /v1/webhooks", s.Hook.ID)
	}
	return s, err
}

func (h *webhookHandler) get(w http.ResponseWriter, r *http.Request) error {
	found, err := h.find(r)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, webhookToWire(found.Hook))
}

func (h *webhookHandler) update(w http.ResponseWriter, r *http.Request) error {
	found, err := h.find(r)
	if err != nil {
		return err
	}
	c, err := readWebhook(w, r)
	if err != nil {
		return err
	}
	s, err := h.webhooks.Update(r.Context(), found.Hook.ID, c)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, webhookToWire(s.Hook))
}

func (h *webhookHandler) delete(w http.ResponseWriter, r *http.Request) error {
	found, err := h.find(r)
	if err == nil {
		err = h.webhooks.Delete(r.Context(), found.Hook.ID)
	}
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, struct{}{})
}
