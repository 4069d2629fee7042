package client

import (
	"context"
	"net/http"
)

// LocalShutdownPath is a route that only the Unix socket of a node's daemon serves.
const LocalShutdownPath = "/local/shutdown"

// Shutdown describes what a shutdown of a host does to its guests.
type Shutdown struct {
	// Sandboxes and VMs count the running ones.
	Sandboxes int `json:"sandboxes"`
	VMs       int `json:"vms"`
	// FilesOnly of the sandboxes lose their processes, and Unsaved also their files.
	FilesOnly int `json:"files_only"`
	Unsaved   int `json:"unsaved"`
	// Problems are the causes of an expected loss.
	Problems []HostProblem `json:"problems,omitempty"`
}

// GetShutdown predicts the result of a shutdown of this host. It requires a client from [NewLocal].
func (c *Client) GetShutdown(ctx context.Context) (Shutdown, error) {
	return get[Shutdown](ctx, c, LocalShutdownPath)
}

// SaveForShutdown saves this host's sandboxes and shuts down its VMs. They continue when the daemon starts again, and the node runs nothing
// until then. If a sandbox is unsaved, the node resumes its work instead. It requires a client from [NewLocal].
func (c *Client) SaveForShutdown(ctx context.Context) (out Shutdown, err error) {
	_, err = c.call(ctx, http.MethodPost, LocalShutdownPath, nil, &out)
	return out, err
}
