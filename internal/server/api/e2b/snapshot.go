package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// snapshotHandler serves snapshots.
type snapshotHandler struct {
	sandboxes *sandboxes.Manager
	templates *templates.Manager
}

func snapshotRoutes(s *server.Server) []httpio.Route {
	h := &snapshotHandler{sandboxes: s.Sandboxes, templates: s.Templates}
	return []httpio.Route{
		{Method: "POST", Path: "/sandboxes/{id}/snapshots", Handle: h.create, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "use", Resource: "sandboxes"}, Summary: "Create a snapshot of a sandbox.", Request: httpio.JSONBody[snapshotBody]()},
		{Method: "GET", Path: "/snapshots", Handle: h.list, Permission: rbac.ViewProject, Summary: "List snapshots.", Params: maximums{"limit": maxPage}.params()},
	}
}

type snapshotWire struct {
	SnapshotID string   `json:"snapshotID"`
	Names      []string `json:"names"`
}

func snapshotToWire(s templates.Snapshot) snapshotWire {
	return snapshotWire{SnapshotID: s.ID(), Names: nonNil(s.Template.Names)}
}

type snapshotBody struct {
	Name   string `json:"name"`
	Memory *bool  `json:"memory"`
}

func (h *snapshotHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body snapshotBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	made, err := h.sandboxes.CreateSnapshot(r.Context(), id, sandboxes.SnapshotRequest{Name: body.Name, Kind: kind(body.Memory)})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, made.ID())
	return httpio.JSON(w, http.StatusCreated, snapshotToWire(made))
}

// list returns one snapshot per template: the newest, or the newest with the requested tag.
func (h *snapshotHandler) list(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	q := templates.SnapshotQuery{Name: values.Get("name"), Next: values.Get("nextToken"), Newest: true}
	if id := values.Get("sandboxID"); id != "" {
		if q.SandboxID, err = types.ParseSandboxID(id); err != nil {
			return err
		}
	}
	limit, err := httpio.Int(values, "limit", 1, maxPage, maxPage)
	if err != nil {
		return err
	}
	q.Limit = int(limit)
	page, next, err := h.templates.ListSnapshots(r.Context(), q)
	if err != nil {
		return err
	}
	if next != "" {
		w.Header().Set("X-Next-Token", next)
	}
	out := make([]snapshotWire, 0, len(page))
	for _, snap := range page {
		out = append(out, snapshotToWire(snap))
	}
	return httpio.JSON(w, http.StatusOK, out)
}
