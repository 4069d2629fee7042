package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/secrets"
)

// secretHandler serves secrets.
type secretHandler struct{ secrets *secrets.Manager }

func secretRoutes(s *server.Server) []httpio.Route {
	h := &secretHandler{secrets: s.Secrets}
	params := []httpio.Param{httpio.PathParam("id", "Secret name or ID.")}
	return httpio.Group("Secrets", []httpio.Route{
		{
			Method: "GET", Path: "/v1/secrets", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listSecrets", Summary: "List secrets by name, without their values.",
			Responses: httpio.OK[[]client.Secret](),
		},
		{
			Method: "POST", Path: "/v1/secrets", Handle: h.create, Permission: rbac.UseProject,
			ID: "createSecret", Summary: "Create a secret for header injection.",
			Request: httpio.JSONBody[client.CreateSecretRequest](), Responses: httpio.Created[client.Secret](), Errors: []int{400, 409, 501},
		},
		{
			Method: "GET", Path: "/v1/secrets/{id}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getSecret", Summary: "Get a secret, without its value.",
			Params: params, Responses: httpio.OK[client.Secret](), Errors: []int{404},
		},
		{
			Method: "PUT", Path: "/v1/secrets/{id}", Handle: h.rotate, Permission: rbac.UseProject,
			ID: "rotateSecret", Summary: "Replace a secret's value.",
			Description: "Sandboxes on connected nodes use the new value from their next request.",
			Params:      params, Request: httpio.JSONBody[client.RotateSecretRequest](), Responses: httpio.OK[client.Secret](), Errors: []int{400, 404, 501},
		},
		{
			Method: "DELETE", Path: "/v1/secrets/{id}", Handle: h.delete, Permission: rbac.UseProject,
			ID: "removeSecret", Summary: "Delete a secret.",
			Params: params, Responses: httpio.NoContent(), Errors: []int{404, 501},
		},
	})
}

func (h *secretHandler) list(w http.ResponseWriter, r *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(h.secrets.List(r.Context()), secretToWire))
}

func (h *secretHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateSecretRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	s, err := h.secrets.Create(r.Context(), body.Name, body.Value, body.Metadata)
	if err != nil {
		return err
	}
	httpio.SetCreated(r, s.Name)
	return httpio.JSON(w, http.StatusCreated, secretToWire(s))
}

func (h *secretHandler) get(w http.ResponseWriter, r *http.Request) error {
	s, err := h.secrets.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, secretToWire(s))
}

func (h *secretHandler) rotate(w http.ResponseWriter, r *http.Request) error {
	var body client.RotateSecretRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	s, err := h.secrets.Rotate(r.Context(), r.PathValue("id"), body.Value, body.Metadata)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, secretToWire(s))
}

func (h *secretHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.secrets.Delete(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func secretToWire(s secrets.Secret) client.Secret {
	return client.Secret{ID: s.ID, Project: s.Project.String(), Name: s.Name, Version: s.Version, Metadata: s.Metadata, CreatedAt: s.CreatedAt, UpdatedAt: s.UpdatedAt}
}
