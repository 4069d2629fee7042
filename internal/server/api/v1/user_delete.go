package v1

import (
	"context"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

func (h *userHandler) delete(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	wanted, err := httpio.Bool(q, "report")
	if err != nil {
		return err
	}
	sure, err := httpio.Bool(q, "last")
	if err != nil {
		return err
	}
	if err := h.checkLastAdmin(r, &client.SetRoleRequest{Last: &sure}); err != nil {
		return err
	}
	var report client.DeletedUser
	if wanted {
		if report, err = h.deletionReport(r.Context(), r.PathValue("name")); err != nil {
			return err
		}
	}
	if err := h.users.Remove(r.Context(), r.PathValue("name")); err != nil {
		return err
	}
	if !wanted {
		return httpio.Empty(w)
	}
	return httpio.JSON(w, http.StatusOK, report)
}

// deletionReport lists what deleting a user revokes and what it leaves behind.
func (h *userHandler) deletionReport(ctx context.Context, name string) (client.DeletedUser, error) {
	u, err := h.users.Get(ctx, name)
	if err != nil {
		return client.DeletedUser{}, err
	}
	keys, err := h.keys.KeysOf(ctx, u.UserRef)
	if err != nil {
		return client.DeletedUser{}, err
	}
	sessions, err := h.keys.Sessions(ctx, u.UserRef)
	if err != nil {
		return client.DeletedUser{}, err
	}
	out := client.DeletedUser{Name: u.Name, Keys: len(keys), Sessions: len(sessions), Sandboxes: make(map[string]int), Owners: make(map[string][]string)}
	for p := range u.Projects {
		out.Owners[p.String()] = []string{}
	}
	h.cluster.AwaitIndex(ctx)
	first, _ := cluster.Bounds()
	h.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool {
		if !e.Sandbox.Gone() && e.Sandbox.Metadata[types.KeyUser] == u.Name && !types.PredatesUser(&e.Sandbox, u.CreatedAt) {
			out.Sandboxes[e.Sandbox.Project.String()]++
			out.Owners[e.Sandbox.Project.String()] = []string{}
		}
		return true
	})
	all, err := h.users.List(types.InCluster(ctx))
	for _, other := range all {
		for p, role := range other.Projects {
			if owners, asked := out.Owners[p.String()]; asked && role == types.UserOwner && other.Name != u.Name {
				out.Owners[p.String()] = append(owners, other.Name)
			}
		}
	}
	return out, err
}
