package client

import (
	"context"
	"net/http"
)

// ImagePrefix makes the template of a [CreateSandboxRequest] an image name, as in "docker://python:3.13". Until the first pull is complete,
// a create may fail with [IsBusy].
const ImagePrefix = "docker://"

// These metadata keys make a secret its project's password for a registry, such as "ghcr.io". Sandboxes cannot use such a secret.
const (
	SecretRegistryKey = "cloister.dev/registry" //nolint:gosec // the name of a key
	SecretUsernameKey = "cloister.dev/username" //nolint:gosec // the name of a key
)

// PullImageRequest is the body of POST /v1/templates/pull.
type PullImageRequest struct {
	// Image is a name such as "python:3.13", with or without [ImagePrefix].
	Image string `json:"image"`
}

// PullImage makes the project's cached image match its registry. It returns the build of that image, which is ready if nothing has changed.
// See [Client.FollowBuild].
func (c *Client) PullImage(ctx context.Context, in PullImageRequest) (StartedBuild, error) {
	var out StartedBuild
	_, err := c.call(ctx, http.MethodPost, "/v1/templates/pull", in, &out)
	return out, err
}
