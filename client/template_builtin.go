package client

import (
	"context"
	"net/http"
	"net/url"
)

// BuiltinTemplate is a template whose recipe is part of Cloister.
type BuiltinTemplate struct {
	Name         string   `json:"name"`
	Description  string   `json:"description"`
	Options      []string `json:"options"`
	BuildMinutes int      `json:"build_minutes"`
	// State is that of the newest build. It is empty if the template is not installed.
	State string `json:"state,omitempty"`
}

// InstallTemplateRequest is the body of POST /v1/builtin-templates/{name}. See [CreateTemplateRequest] for the common fields.
type InstallTemplateRequest struct {
	// Options are a subset of the template's options.
	Options   []string          `json:"options,omitempty"`
	Resources Resources         `json:"resources,omitzero"`
	Force     bool              `json:"force,omitempty"`
	RunEnv    map[string]string `json:"run_env,omitempty"`
}

// ListBuiltinTemplates returns the built-in templates.
func (c *Client) ListBuiltinTemplates(ctx context.Context) ([]BuiltinTemplate, error) {
	return get[[]BuiltinTemplate](ctx, c, "/v1/builtin-templates")
}

// InstallTemplate starts to build a built-in template for all projects. See [Client.FollowBuild].
func (c *Client) InstallTemplate(ctx context.Context, name string, in InstallTemplateRequest) (StartedBuild, error) {
	var out StartedBuild
	_, err := c.call(ctx, http.MethodPost, "/v1/builtin-templates/"+url.PathEscape(name), in, &out)
	return out, err
}
