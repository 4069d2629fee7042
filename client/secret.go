package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// SecretHostsKey is the metadata key that binds a secret to hosts. Its value is a comma-separated list, such as "a.example,*.b.example".
const SecretHostsKey = "cloister.dev/hosts" //nolint:gosec // the name of a key

// Secret describes a value for header injection. The API never returns the value.
type Secret struct {
	ID      string `json:"id"`
	Project string `json:"project"`
	Name    string `json:"name"`
	// Version starts at 1, and increases with each new value.
	Version   int64             `json:"version"`
	Metadata  map[string]string `json:"metadata,omitempty"`
	CreatedAt time.Time         `json:"created_at"`
	UpdatedAt time.Time         `json:"updated_at"`
}

// CreateSecretRequest is the body of POST /v1/secrets.
type CreateSecretRequest struct {
	Name     string            `json:"name"`
	Value    string            `json:"value"`
	Metadata map[string]string `json:"metadata,omitempty"`
}

// RotateSecretRequest is the body of PUT /v1/secrets/{id}.
type RotateSecretRequest struct {
	Value string `json:"value"`
	// Metadata replaces the secret's metadata, unless it is nil. SecretHostsKey stays unless Metadata has it.
	Metadata map[string]string `json:"metadata,omitzero"`
}

// ListSecrets returns the secrets of the client's project.
func (c *Client) ListSecrets(ctx context.Context) ([]Secret, error) {
	return get[[]Secret](ctx, c, "/v1/secrets")
}

// GetSecret returns a secret by name or ID.
func (c *Client) GetSecret(ctx context.Context, name string) (Secret, error) {
	return get[Secret](ctx, c, secretPath(name))
}

// CreateSecret creates a secret.
func (c *Client) CreateSecret(ctx context.Context, req CreateSecretRequest) (Secret, error) {
	var out Secret
	_, err := c.call(ctx, http.MethodPost, "/v1/secrets", req, &out)
	return out, err
}

// RotateSecret replaces a secret's value. Running sandboxes use it from their next request.
func (c *Client) RotateSecret(ctx context.Context, name string, req RotateSecretRequest) (Secret, error) {
	var out Secret
	_, err := c.call(ctx, http.MethodPut, secretPath(name), req, &out)
	return out, err
}

// DeleteSecret deletes a secret. Requests that need it then fail.
func (c *Client) DeleteSecret(ctx context.Context, name string) error {
	_, err := c.call(ctx, http.MethodDelete, secretPath(name), nil, nil)
	return err
}

func secretPath(name string) string { return "/v1/secrets/" + url.PathEscape(name) }
