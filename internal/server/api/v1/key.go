package v1

import (
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
)

// keyHandler serves API keys.
type keyHandler struct {
	keys  *apikeys.Manager
	users *users.Manager
}

func keyRoutes(s *server.Server) []httpio.Route {
	h := &keyHandler{keys: s.APIKeys, users: s.Users}
	keyParam := httpio.PathParam("id", "Key ID.")
	return httpio.Group("API keys", []httpio.Route{
		{
			Method: "GET", Path: "/v1/keys", Handle: h.list, Permission: rbac.AdminProject,
			ID: "listKeys", Summary: "List API keys, oldest first.",
			Responses: httpio.OK[[]client.Key](),
		},
		{
			Method: "POST", Path: "/v1/keys", Handle: h.create, Permission: rbac.AdminProject,
			ID: "createKey", Summary: "Create an API key.",
			Description: "The secret is only returned in this response.",
			Request:     httpio.JSONBody[client.CreateKeyRequest](), Responses: httpio.Created[client.CreatedKey](), Errors: []int{400},
		},
		{
			Method: "GET", Path: "/v1/keys/{id}", Handle: h.get, Permission: rbac.AdminProject,
			ID: "getKey", Summary: "Get an API key and its descendants.",
			Description: "Descendants are the keys, join tokens, hosts and all other access that the key granted.",
			Params:      []httpio.Param{keyParam},
			Responses:   httpio.OK[client.KeyDetails](), Errors: []int{404},
		},
		{
			Method: "DELETE", Path: "/v1/keys/{id}", Handle: h.revoke, Permission: rbac.AdminProject,
			ID: "revokeKey", Summary: "Revoke an API key immediately.",
			Description: "With descendants, the status is 200 and the response lists what was revoked.",
			Params: []httpio.Param{
				keyParam,
				httpio.QueryParam[bool]("descendants", "Also revoke its descendants: keys, join tokens, hosts with their sandboxes, users, invitations, passwords, roles, grants, VM credentials, webhooks and workshop links."),
			},
			Responses: slices.Concat(httpio.OK[client.KeyDescendants](), httpio.NoContent()), Errors: []int{404, 409},
		},
		{
			Method: "GET", Path: "/v1/own/keys", Handle: h.listOwn, Permission: rbac.Self,
			ID: "listOwnKeys", Summary: "List the calling user's keys in all projects.",
			Responses: httpio.OK[[]client.Key](),
		},
		{
			Method: "POST", Path: "/v1/own/keys", Handle: h.create, Permission: rbac.Self,
			ID: "createOwnKey", Summary: "Create a key for the calling user.",
			Description: "The secret is only returned in this response. " +
				"The status is 403 if the user has no role in the project, and 409 if the user has reached the limit of 100 keys.",
			Request: httpio.JSONBody[client.CreateKeyRequest](), Responses: httpio.Created[client.CreatedKey](), Errors: []int{400, 409},
		},
		{
			Method: "DELETE", Path: "/v1/own/keys/{id}", Handle: h.revokeOwn, Permission: rbac.Self,
			ID: "revokeOwnKey", Summary: "Revoke one of the calling user's keys immediately.",
			Params:    []httpio.Param{keyParam},
			Responses: httpio.NoContent(), Errors: []int{404},
		},
	})
}

func (h *keyHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.keys.ListKeys(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, keyToWire))
}

// keyBody is a client.CreateKey that distinguishes a missing role from an empty one.
type keyBody struct {
	Name       string   `json:"name"`
	Role       *string  `json:"role"`
	User       string   `json:"user"`
	OfProject  bool     `json:"of_project"`
	TTLSeconds int64    `json:"ttl_seconds"`
	May        []string `json:"may"`
}

// UnmarshalJSON rejects unknown fields. Otherwise a misspelled "role" would create a key with the default role.
func (b *keyBody) UnmarshalJSON(text []byte) error {
	type plain keyBody
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	return d.Decode((*plain)(b))
}

func (h *keyHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body keyBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	role := types.KeySandboxes
	switch {
	case body.Role != nil:
		role = types.KeyRole(*body.Role)
	case len(body.May) > 0:
		role = types.KeyNone
	}
	caller := httpio.CallerOf(r)
	user, err := h.ownerOf(r, &body)
	if err != nil {
		return err
	}
	ends, err := keyExpiry(body.TTLSeconds, caller.ExpiresAt)
	if err != nil {
		return err
	}
	k, secret, err := h.keys.CreateKey(r.Context(), apikeys.KeyRequest{Name: body.Name, Role: role, Permissions: body.May, Ancestors: caller.Lineage(), User: user, ExpiresAt: ends})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, k.ID)
	return httpio.JSON(w, http.StatusCreated, client.CreatedKey{Key: keyToWire(k), Secret: secret})
}

// ownerOf returns the user who will own a new key, or no user for a project key. By default a user owns the keys that they create, so that
// a key cannot retain permissions that the user loses. Cluster administrators may create keys for other users.
func (h *keyHandler) ownerOf(r *http.Request, body *keyBody) (types.UserRef, error) {
	caller, name := httpio.CallerOf(r), body.User
	if body.OfProject {
		return types.UserRef{}, checkProjectKey(r, &caller, name)
	}
	if name == "" || name == caller.User.Name {
		return caller.User, nil
	}
	if !caller.Role.Covers(types.KeyAdmin) {
		return types.UserRef{}, errdefs.Deniedf("only cluster administrators can create keys for other users")
	}
	u, err := h.users.Get(types.InCluster(r.Context()), name)
	return u.UserRef, err
}

// checkProjectKey checks that the caller may create a project key, which would outlive the caller's own permissions.
func checkProjectKey(r *http.Request, caller *httpio.Caller, user string) error {
	p := types.ScopeOf(r.Context()).Project()
	switch {
	case user != "":
		return errdefs.Invalidf("user %.80q cannot be combined with of_project", user)
	case caller.User == types.UserRef{}:
		return nil // a project key creates project keys anyway
	case !caller.Session:
		return errdefs.Deniedf("this key belongs to user %s and cannot create a project key: sign in with `cloister login` first", caller.User.Name)
	case !caller.Rights.May("/v1/keys", p.String()):
		return errdefs.Deniedf("user %s is not an owner of project %s: only owners can create project keys", caller.User.Name, p)
	case p == "" && !caller.Role.Covers(types.KeyAdmin):
		return errdefs.Deniedf("keys of project %s apply to the whole cluster: only cluster administrators can create them", p)
	}
	return nil
}

// keyExpiry returns the expiry of a new key, which is never later than that of the key that creates it.
func keyExpiry(seconds int64, maker time.Time) (time.Time, error) {
	if seconds == 0 {
		return maker, nil
	}
	ttl, err := httpio.Seconds("ttl_seconds", seconds)
	if err != nil {
		return time.Time{}, err
	}
	ends := time.Now().Add(ttl).UTC()
	if !maker.IsZero() && maker.Before(ends) {
		return maker, nil
	}
	return ends, nil
}

func (h *keyHandler) get(w http.ResponseWriter, r *http.Request) error {
	k, made, err := h.keys.GetKey(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.KeyDetails{Key: keyToWire(k), Made: descentToWire(made)})
}

// listOwn lists the calling user's keys in all projects.
func (h *keyHandler) listOwn(w http.ResponseWriter, r *http.Request) error {
	all, err := h.keys.KeysOf(r.Context(), httpio.CallerOf(r).User)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, keyToWire))
}

func (h *keyHandler) revokeOwn(w http.ResponseWriter, r *http.Request) error {
	if err := h.keys.RevokeKeyOf(r.Context(), httpio.CallerOf(r).User, r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *keyHandler) revoke(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	all, err := httpio.Bool(values, "descendants")
	if err != nil {
		return err
	}
	if all {
		ended, err := h.keys.RevokeWithDescendants(r.Context(), r.PathValue("id"))
		if err != nil {
			return err
		}
		return httpio.JSON(w, http.StatusOK, descentToWire(ended))
	}
	if err := h.keys.RevokeKey(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}
