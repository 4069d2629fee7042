package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// Key describes an API key. It does not contain the secret.
type Key struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Project string `json:"project,omitempty"`
	// Hint is the secret's first and last characters.
	Hint string `json:"hint"`
	// Role is "viewer", "sandboxes" or "admin". A server that is too old for roles omits it, and gives each key all permissions.
	Role string `json:"role"`
	// May lists permissions in addition to the role. A key with only these has the role "none".
	May []string `json:"may,omitempty"`
	// MadeBy lists the IDs of the key's ancestor keys, with its creator last. It is empty for root on the server.
	MadeBy []string `json:"made_by,omitempty"`
	// User owns a personal key. The key never has more permissions than its user.
	User      string    `json:"user,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	// ExpiresAt is zero for a key that does not expire.
	ExpiresAt  time.Time `json:"expires_at,omitzero"`
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
}

// KeyDescendants is what a key created, directly or indirectly: keys, join tokens, and the hosts that joined with them.
type KeyDescendants struct {
	Keys    []Key           `json:"keys"`
	Tokens  []JoinToken     `json:"tokens"`
	Members []ClusterMember `json:"members"`
	// Access is all other access that the key or its descendants granted.
	Access []IssuedAccess `json:"access,omitempty"`
}

// IssuedAccess is access that a key granted, other than a key or a join token.
type IssuedAccess struct {
	// Kind is user, invitation, password, role, grant, vm_credential, webhook or workshop_links.
	Kind string `json:"kind"`
	// Name is the user, VM, webhook or workshop.
	Name string `json:"name"`
	// Detail is the role, grant, credential name or webhook URL.
	Detail string `json:"detail,omitempty"`
	// Project is empty for access to the cluster as a whole.
	Project string `json:"project,omitempty"`
}

// KeyDetails is a key with its descendants. For a revoked key, Key has only the ID.
type KeyDetails struct {
	Key
	Made KeyDescendants `json:"made"`
}

// CreateKeyRequest is the body of POST /v1/keys.
type CreateKeyRequest struct {
	Name string `json:"name"`
	// Role is "viewer", "sandboxes" or "admin". The default is "sandboxes", or "none" if May is set.
	Role string `json:"role,omitempty"`
	// May lists permissions in addition to the role, such as "create:sandboxes".
	May []string `json:"may,omitempty"`
	// User owns the key. The default is the calling user. If the caller is not a user, the project owns the key.
	User string `json:"user,omitempty"`
	// OfProject creates a key that the project owns, so it outlives its creator. It requires a signed-in owner.
	OfProject bool `json:"of_project,omitempty"`
	// TTLSeconds is the key's lifetime. 0 means that it does not expire.
	TTLSeconds int64 `json:"ttl_seconds,omitempty"`
}

// CreatedKey is a new API key. The server returns its secret only once.
type CreatedKey struct {
	Key
	Secret string `json:"key"`
}

// ListKeys returns all API keys, oldest first.
func (c *Client) ListKeys(ctx context.Context) ([]Key, error) {
	return get[[]Key](ctx, c, c.keysPath())
}

// CreateKey creates an API key.
func (c *Client) CreateKey(ctx context.Context, k CreateKeyRequest) (CreatedKey, error) {
	var out CreatedKey
	err := c.callRestricting(ctx, http.MethodPost, c.keysPath(), k, &out)
	return out, err
}

// WithOwnKeys returns a client whose ListKeys, CreateKey and RevokeKey act only on the personal keys of the signed-in user.
func (c *Client) WithOwnKeys() *Client {
	next := *c
	next.own = true
	return &next
}

func (c *Client) keysPath() string {
	if c.own {
		return "/v1/own/keys"
	}
	return "/v1/keys"
}

// RevokeKey revokes a key immediately.
func (c *Client) RevokeKey(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, c.keysPath()+"/"+url.PathEscape(id), nil, nil)
	return err
}

// GetKey returns a key and its descendants.
func (c *Client) GetKey(ctx context.Context, id string) (KeyDetails, error) {
	return get[KeyDetails](ctx, c, "/v1/keys/"+url.PathEscape(id))
}

// RevokeKeyAndDescendants revokes a key and its descendants: keys, join tokens, and the members that joined with them. The sandboxes on those members are
// killed.
func (c *Client) RevokeKeyAndDescendants(ctx context.Context, id string) (KeyDescendants, error) {
	var out KeyDescendants
	_, err := c.call(ctx, http.MethodDelete, "/v1/keys/"+url.PathEscape(id)+"?descendants=true", nil, &out)
	return out, err
}
