package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// JoinToken describes a join token. It does not contain the secret.
type JoinToken struct {
	ID   string `json:"id"`
	Role string `json:"role"`
	// State is "valid", "expired", "used" or "revoked".
	State string `json:"state"`
	// Uses is the number of hosts that may join with the token, or 0 for no limit. Used is the number that have.
	Uses int `json:"uses"`
	Used int `json:"used"`
	// Replace allows a joining host to replace a down node of the same name.
	Replace   bool      `json:"replace"`
	CreatedAt time.Time `json:"created_at"`
	ExpiresAt time.Time `json:"expires_at"`
	RevokedAt time.Time `json:"revoked_at,omitzero"`
	// MadeBy lists the IDs of the token's ancestor keys, with its creator last. It is empty for root on the server.
	MadeBy []string `json:"made_by,omitempty"`
	// AllowedProjects are the only projects that its nodes may serve. It is empty if there is no limit.
	AllowedProjects []string `json:"allowed_projects,omitempty"`
	// UsedBy lists the hosts that joined with it. A token without a limit lists the last 100.
	UsedBy []JoinTokenUse `json:"used_by"`
}

// JoinTokenUse is a host that joined with a token.
type JoinTokenUse struct {
	// Member is ROLE/ID.
	Member string    `json:"member"`
	Name   string    `json:"name"`
	At     time.Time `json:"at"`
}

// CreateJoinTokenRequest is the body of POST /v1/tokens. All fields are optional.
type CreateJoinTokenRequest struct {
	// Role is "node" (the default) or "proxy".
	Role string `json:"role,omitempty"`
	// TTLSeconds is 1 to 2592000 (30 days). The default is 3600.
	TTLSeconds int64 `json:"ttl_seconds,omitempty"`
	// Uses is the number of hosts that may join: 1 to 1000, or 0 for no limit. The default is 1.
	Uses *int `json:"uses,omitempty"`
	// Replace allows a joining host to replace a down node of the same name. That node is removed from the cluster.
	Replace bool `json:"replace,omitempty"`
	// AllowedProjects dedicates the nodes that join with the token to these projects, separated by commas.
	AllowedProjects string `json:"allowed_projects,omitempty"`
}

// CreatedJoinToken is a new join token. The server returns its secret only once.
type CreatedJoinToken struct {
	JoinToken
	Text string `json:"token"`
	// Servers are the HOST:PORT addresses at which hosts can join.
	Servers []string `json:"servers"`
}

// ClusterMember is a host that has joined the cluster.
type ClusterMember struct {
	Role     string    `json:"role"`
	ID       string    `json:"id"`
	Name     string    `json:"name"`
	Version  string    `json:"version"`
	JoinedAt time.Time `json:"joined_at"`
	// CertificateExpiresAt is the expiry of its newest certificate.
	CertificateExpiresAt time.Time `json:"certificate_expires_at"`
	// KeyFingerprint is the hex SHA-256 of its public key.
	KeyFingerprint string `json:"key_fingerprint"`
	// MadeBy lists the IDs of the ancestor keys of its join token, with the token's creator last.
	MadeBy []string `json:"made_by,omitempty"`
	// LaunchID is the --id of `cloister launch`. A launched host stores the launch token's key, and can rejoin until that token is
	// replaced.
	LaunchID uint32 `json:"launch_id,omitempty"`
}

// ListJoinTokens returns all join tokens, oldest first.
func (c *Client) ListJoinTokens(ctx context.Context) ([]JoinToken, error) {
	return get[[]JoinToken](ctx, c, "/v1/tokens")
}

// CreateJoinToken creates a join token.
func (c *Client) CreateJoinToken(ctx context.Context, t CreateJoinTokenRequest) (CreatedJoinToken, error) {
	var out CreatedJoinToken
	_, err := c.call(ctx, http.MethodPost, "/v1/tokens", t, &out)
	return out, err
}

// RevokeJoinToken revokes a join token immediately. Hosts that have joined with it remain members.
func (c *Client) RevokeJoinToken(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/tokens/"+url.PathEscape(id), nil, nil)
	return err
}

// ListMembers returns the hosts that have joined, sorted by role and name.
func (c *Client) ListMembers(ctx context.Context) ([]ClusterMember, error) {
	return get[[]ClusterMember](ctx, c, "/v1/members")
}
