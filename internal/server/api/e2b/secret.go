package e2b

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/secrets"
)

// maxSecrets limits a page.
const maxSecrets = 100

// secretHandler serves secrets.
type secretHandler struct{ secrets *secrets.Manager }

func secretRoutes(s *server.Server) []httpio.Route {
	h := &secretHandler{secrets: s.Secrets}
	return []httpio.Route{
		{Method: "GET", Path: "/secrets", Handle: h.list, Permission: rbac.ViewProject, Summary: "List secrets, without their values.", Params: maximums{"limit": maxSecrets}.params()},
		{Method: "POST", Path: "/secrets", Handle: h.create, Permission: rbac.UseProject, Summary: "Create a secret.", Request: httpio.JSONBody[secretBody]()},
		{Method: "GET", Path: "/secrets/{id}", Handle: h.get, Permission: rbac.ViewProject, Summary: "Get a secret, without its value."},
		{Method: "POST", Path: "/secrets/{id}", Handle: h.rotate, Permission: rbac.UseProject, Summary: "Replace a secret's value.", Request: httpio.JSONBody[secretBody]()},
		{Method: "DELETE", Path: "/secrets/{id}", Handle: h.delete, Permission: rbac.UseProject, Summary: "Delete a secret."},
	}
}

type secretBody struct {
	Name                  string            `json:"name"`
	Value                 string            `json:"value"`
	Metadata              map[string]string `json:"metadata"`
	RandomizedPlaceholder bool              `json:"randomizedPlaceholder"`
}

type secretWire struct {
	SecretID       string            `json:"secretID"`
	Name           string            `json:"name"`
	CurrentVersion int64             `json:"currentVersion"`
	Metadata       map[string]string `json:"metadata"`
	CreatedAt      time.Time         `json:"createdAt"`
	UpdatedAt      time.Time         `json:"updatedAt"`
	// Placeholder is never randomized, so it reveals no more than the name.
	Placeholder           string `json:"placeholder,omitempty"`
	RandomizedPlaceholder bool   `json:"randomizedPlaceholder"`
}

// list returns one page. Its token is the project and name of the last secret.
func (h *secretHandler) list(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	limit, err := httpio.Int(q, "limit", 1, maxSecrets, maxSecrets)
	if err != nil {
		return err
	}
	out, last := []secretWire{}, q.Get("nextToken")
	project, name, _ := strings.Cut(last, ":")
	for _, s := range h.secrets.List(r.Context()) {
		if cmp.Or(cmp.Compare(string(s.Project), project), cmp.Compare(s.Name, name)) <= 0 {
			continue
		}
		if len(out) == int(limit) {
			w.Header().Set("X-Next-Token", last)
			break
		}
		out, last = append(out, secretToWire(s)), s.Project.NameKey(s.Name)
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *secretHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body secretBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.RandomizedPlaceholder {
		return notSupported("randomizedPlaceholder")
	}
	s, err := h.secrets.Create(r.Context(), body.Name, body.Value, body.Metadata)
	if err != nil {
		return err
	}
	httpio.SetCreated(r, s.Name)
	return httpio.JSON(w, http.StatusCreated, secretToWire(s))
}

func (h *secretHandler) get(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	include, err := httpio.Bool(q, "includePlaceholder")
	if err != nil {
		return err
	}
	s, err := h.secrets.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	out := secretToWire(s)
	if !include && q.Has("includePlaceholder") {
		out.Placeholder = ""
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *secretHandler) rotate(w http.ResponseWriter, r *http.Request) error {
	var body secretBody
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

func secretToWire(s secrets.Secret) secretWire {
	if s.Metadata == nil {
		s.Metadata = map[string]string{}
	}
	return secretWire{
		SecretID: s.ID, Name: s.Name, CurrentVersion: s.Version, Metadata: s.Metadata, CreatedAt: stamp(s.CreatedAt), UpdatedAt: stamp(s.UpdatedAt),
		Placeholder: "${e2b.secrets." + s.Name + "}",
	}
}
