package e2b

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
)

// keyHandler serves API keys and access tokens.
type keyHandler struct {
	keys  *apikeys.Manager
	users *users.Manager
}

func keyRoutes(s *server.Server) []httpio.Route {
	h := &keyHandler{keys: s.APIKeys, users: s.Users}
	return []httpio.Route{
		{Method: "GET", Path: "/api-keys", Handle: h.list, Permission: rbac.AdminProject, Summary: "List API keys."},
		{Method: "POST", Path: "/api-keys", Handle: h.create, Permission: rbac.AdminProject, Summary: "Create an API key with the role sandboxes.", Request: httpio.JSONBody[nameBody]()},
		{Method: "PATCH", Path: "/api-keys/{id}", Handle: h.rename, Permission: rbac.AdminProject, Summary: "Rename an API key.", Request: httpio.JSONBody[nameBody]()},
		{Method: "DELETE", Path: "/api-keys/{id}", Handle: h.revoke, Permission: rbac.AdminProject, Summary: "Revoke an API key."},
		{Method: "POST", Path: "/access-tokens", Handle: h.createAccessToken, Permission: rbac.Self, Summary: "Create a key for the calling user.", Request: httpio.JSONBody[nameBody]()},
		{Method: "DELETE", Path: "/access-tokens/{id}", Handle: h.revokeAccessToken, Permission: rbac.Self, Summary: "Revoke one of the calling user's keys."},
	}
}

// apiKey is E2B's representation of an API key. Key is only set in the response to a create.
type apiKey struct {
	ID        string     `json:"id"`
	Name      string     `json:"name"`
	Key       string     `json:"key,omitempty"`
	Mask      mask       `json:"mask"`
	CreatedAt time.Time  `json:"createdAt"`
	CreatedBy *teamUser  `json:"createdBy"`
	LastUsed  *time.Time `json:"lastUsed"`
}

// accessToken is E2B's representation of a user's own key.
type accessToken struct {
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	Token     string    `json:"token"`
	Mask      mask      `json:"mask"`
	CreatedAt time.Time `json:"createdAt"`
}

// mask is the part of a key that may be displayed.
type mask struct {
	Prefix            string `json:"prefix"`
	ValueLength       int    `json:"valueLength"`
	MaskedValuePrefix string `json:"maskedValuePrefix"`
	MaskedValueSuffix string `json:"maskedValueSuffix"`
}

type teamUser struct {
	ID    string `json:"id"`
	Email string `json:"email"`
}

type nameBody struct {
	Name string `json:"name"`
}

func (h *keyHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.keys.ListKeys(r.Context())
	if err != nil {
		return err
	}
	out := make([]apiKey, 0, len(all))
	for _, k := range all {
		out = append(out, h.apiKeyToWire(k))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// create creates a key with the role sandboxes. E2B has no roles, and its keys can do no more than that.
func (h *keyHandler) create(w http.ResponseWriter, r *http.Request) error {
	k, secret, err := h.createKey(w, r, types.KeySandboxes)
	if err != nil {
		return err
	}
	out := h.apiKeyToWire(k)
	out.Key = secret
	return httpio.JSON(w, http.StatusCreated, out)
}

// createAccessToken creates a key that has the calling user's permissions in the project.
func (h *keyHandler) createAccessToken(w http.ResponseWriter, r *http.Request) error {
	k, secret, err := h.createKey(w, r, types.KeyAdmin)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusCreated, accessToken{ID: uuidOf(k.ID), Name: k.Name, Token: secret, Mask: maskOf(k.Hint), CreatedAt: k.CreatedAt})
}

func (h *keyHandler) createKey(w http.ResponseWriter, r *http.Request, role types.KeyRole) (apikeys.Key, string, error) {
	var body nameBody
	if err := httpio.Read(w, r, &body); err != nil {
		return apikeys.Key{}, "", err
	}
	caller := httpio.CallerOf(r)
	k, secret, err := h.keys.CreateKey(r.Context(), apikeys.KeyRequest{Name: body.Name, Role: role, Ancestors: caller.Lineage(), User: caller.User, ExpiresAt: caller.ExpiresAt})
	if err == nil {
		httpio.SetCreated(r, k.ID)
	}
	return k, secret, err
}

func (h *keyHandler) rename(w http.ResponseWriter, r *http.Request) error {
	var body nameBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	id, err := h.idFromPath(r)
	if err != nil {
		return err
	}
	k, err := h.keys.RenameKey(r.Context(), id, body.Name)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.apiKeyToWire(k))
}

func (h *keyHandler) revoke(w http.ResponseWriter, r *http.Request) error {
	id, err := h.idFromPath(r)
	if err != nil {
		return err
	}
	if err := h.keys.RevokeKey(r.Context(), id); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *keyHandler) revokeAccessToken(w http.ResponseWriter, r *http.Request) error {
	user := httpio.CallerOf(r).User
	all, err := h.keys.KeysOf(r.Context(), user)
	if err != nil {
		return err
	}
	id, err := keyID(all, r.PathValue("id"))
	if err != nil {
		return err
	}
	if err := h.keys.RevokeKeyOf(r.Context(), user, id); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// idFromPath returns the ID of the project's key that the path names.
func (h *keyHandler) idFromPath(r *http.Request) (string, error) {
	all, err := h.keys.ListKeys(r.Context())
	if err != nil {
		return "", err
	}
	return keyID(all, r.PathValue("id"))
}

// keyID finds a key by its ID or by the UUID that E2B clients see.
func keyID(all []apikeys.Key, asked string) (string, error) {
	i := slices.IndexFunc(all, func(k apikeys.Key) bool { return k.ID == asked || uuidOf(k.ID) == strings.ToLower(asked) })
	if i < 0 {
		return "", errdefs.NotFoundf("key %.80q does not exist", asked)
	}
	return all[i].ID, nil
}

func (h *keyHandler) apiKeyToWire(k apikeys.Key) apiKey {
	out := apiKey{ID: uuidOf(k.ID), Name: k.Name, Mask: maskOf(k.Hint), CreatedAt: k.CreatedAt}
	if !k.LastUsedAt.IsZero() {
		out.LastUsed = &k.LastUsedAt
	}
	if u, there := h.users.Find(k.User); there {
		out.CreatedBy = &teamUser{ID: uuidOf(u.ID), Email: u.Mail}
		if u.Mail == "" {
			out.CreatedBy.Email = u.Name
		}
	}
	return out
}

const (
	keyPrefix = "e2b_"
	keyLength = 40 // without the prefix
)

// maskOf splits a key's hint, such as "e2b_12…cdef".
func maskOf(hint string) mask {
	first, last, _ := strings.Cut(strings.TrimPrefix(hint, keyPrefix), "…")
	return mask{Prefix: keyPrefix, ValueLength: keyLength, MaskedValuePrefix: first, MaskedValueSuffix: last}
}

// uuidOf derives a stable UUID from an ID, because E2B clients require that format.
func uuidOf(id string) string {
	sum := sha256.Sum256([]byte(id))
	sum[6], sum[8] = sum[6]&0x0f|0x80, sum[8]&0x3f|0x80 // version 8 of RFC 9562
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}
