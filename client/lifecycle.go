package client

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/url"
)

func sandboxPath(id, verb string) string { return "/v1/sandboxes/" + url.PathEscape(id) + "/" + verb }

// PauseSandbox saves a sandbox to disk and stops it. kind is "memory" (the default) or "files".
func (c *Client) PauseSandbox(ctx context.Context, id, kind string) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "pause"), PauseSandboxRequest{Kind: kind}, &out)
	return out, err
}

// ResumeSandbox resumes a paused sandbox. For a running sandbox, it only extends the timeout.
func (c *Client) ResumeSandbox(ctx context.Context, id string, in ResumeSandboxRequest) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "resume"), in, &out)
	return out, err
}

// CreateSnapshot saves the current state of a sandbox. The sandbox continues to run.
func (c *Client) CreateSnapshot(ctx context.Context, id string, in CreateSnapshotRequest) (Snapshot, error) {
	var out Snapshot
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "snapshots"), in, &out)
	return out, err
}

// ForkSandbox creates copies of a running sandbox. Each copy succeeds or fails separately; see [ForkErrors].
func (c *Client) ForkSandbox(ctx context.Context, id string, in ForkSandboxRequest) ([]ForkResult, error) {
	var out []ForkResult
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "fork"), in, &out)
	return out, err
}

// RollbackSandbox restores one of a sandbox's own snapshots. The sandbox keeps its ID.
func (c *Client) RollbackSandbox(ctx context.Context, id string, in RollbackSandboxRequest) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "rollback"), in, &out)
	return out, err
}

// RestartSandbox reboots a sandbox from its files. It loses its processes, and keeps its ID, state and timeout. It needs a server of version
// 0.5 or later.
func (c *Client) RestartSandbox(ctx context.Context, id string) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, sandboxPath(id, "restart"), nil, &out)
	return out, err
}

// ResizeSandbox reboots a sandbox from its files with other resources. Zero fields are unchanged, and the disk can only grow. The sandbox
// loses its processes, and keeps its ID, state and timeout.
func (c *Client) ResizeSandbox(ctx context.Context, id string, in Resources) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPut, sandboxPath(id, "resources"), in, &out)
	return out, err
}

// ListSnapshotsOptions selects snapshots. The zero value selects all.
type ListSnapshotsOptions struct {
	SandboxID string
	Name      string
	// Limit is the page size, 1 to 1000; 0 means 100.
	Limit int
	// Next is the page token. It is empty for the first page.
	Next string
}

// ListSnapshots returns a page of snapshots, newest first, and the token of the next page. The token is empty on the last page.
func (c *Client) ListSnapshots(ctx context.Context, l ListSnapshotsOptions) ([]Snapshot, string, error) {
	q := url.Values{"sandbox": {l.SandboxID}, "name": {l.Name}, "limit": {formatInt(int64(l.Limit))}, "next": {l.Next}}
	var out []Snapshot
	header, err := c.call(ctx, http.MethodGet, withQuery("/v1/snapshots", q), nil, &out)
	return out, header.Get(NextTokenHeader), err
}

// AllSnapshots iterates over the matching snapshots of all pages. The iteration stops after an error.
func (c *Client) AllSnapshots(ctx context.Context, l ListSnapshotsOptions) iter.Seq2[Snapshot, error] {
	return pages(func(next string) ([]Snapshot, string, error) {
		l.Next = next
		return c.ListSnapshots(ctx, l)
	})
}

// DeleteSnapshot deletes a snapshot by ID or name. Sandboxes that were created from it are not affected.
func (c *Client) DeleteSnapshot(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/snapshots/"+url.PathEscape(id), nil, nil)
	return err
}

// ForkErrors returns the errors of the forks that failed.
func ForkErrors(forks []ForkResult) []error {
	var out []error
	for i, f := range forks {
		if f.Error != nil {
			out = append(out, fmt.Errorf("fork %d: %w", i+1, &APIError{StatusCode: f.Error.Code, Message: f.Error.Message}))
		}
	}
	return out
}
