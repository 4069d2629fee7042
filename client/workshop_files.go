package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
)

// HandOutResult is the outcome of a hand-out for one participant.
type HandOutResult struct {
	Participant string `json:"participant"`
	Name        string `json:"name,omitempty"`
	// Pending means that the participant has not joined, and receives the file on joining.
	Pending bool `json:"pending,omitempty"`
	// Error is empty if the participant received the file, or will.
	Error string `json:"error,omitempty"`
}

// CollectProblemsFile is the file in a collected archive that lists what is missing. A complete archive has none.
const CollectProblemsFile = "PROBLEMS.txt"

// HandOutFile writes a file to the sandbox or VM of every participant, including those who join later. A relative path starts at the
// home directory.
func (c *Client) HandOutFile(ctx context.Context, ref, path string, content io.Reader) ([]HandOutResult, error) {
	req, err := c.request(ctx, http.MethodPut, withQuery(workshopPath(ref)+"/work", url.Values{"path": {path}}), nil)
	if err != nil {
		return nil, err
	}
	req.Body = io.NopCloser(content)
	req.Header.Set("Content-Type", "application/octet-stream")
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("hand out %s: %w", path, err)
	}
	defer func() { _ = resp.Body.Close() }() // fully read below
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil {
		return nil, fmt.Errorf("hand out %s: %w", path, err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, apiError(resp, body)
	}
	var out []HandOutResult
	err = json.Unmarshal(body, &out)
	return out, err
}

// WithdrawFile stops handing out the files at or below a path. Participants retain the copies that they have.
func (c *Client) WithdrawFile(ctx context.Context, ref, path string) error {
	_, err := c.call(ctx, http.MethodDelete, withQuery(workshopPath(ref)+"/work", url.Values{"path": {path}}), nil, nil)
	return err
}

// CollectFiles returns a zip archive of a path, with a folder for each participant, or for one if participant is set. It also works after
// the deadline, and fails if nothing can be read. The caller closes it.
func (c *Client) CollectFiles(ctx context.Context, ref, path, participant string) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, withQuery(workshopPath(ref)+"/work", url.Values{"path": {path}, "participant": {participant}}), nil)
}

// CollectOwnFiles is CollectFiles for the seat whose token is the client's key.
func (c *Client) CollectOwnFiles(ctx context.Context, id, path string) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, withQuery(workshopPath(id)+"/place/work", url.Values{"path": {path}}), nil)
}

// ReadHandout returns a file that was handed out to the seat whose token is the client's key. The caller closes it.
func (c *Client) ReadHandout(ctx context.Context, id, path string) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, withQuery(workshopPath(id)+"/place/handout", url.Values{"path": {path}}), nil)
}
