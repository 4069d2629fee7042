package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// The states of a build.
const (
	BuildWaiting  = "waiting"
	BuildBuilding = "building"
	BuildReady    = "ready"
	BuildFailed   = "failed"
)

// followWait is the long-poll timeout of each request of FollowBuild.
const followWait = 20 * time.Second

func templatePath(idOrName string) string { return "/v1/templates/" + url.PathEscape(idOrName) }

// ListTemplates returns all templates, oldest first.
func (c *Client) ListTemplates(ctx context.Context) ([]Template, error) {
	return get[[]Template](ctx, c, "/v1/templates")
}

// GetTemplate returns a template by name or ID.
func (c *Client) GetTemplate(ctx context.Context, idOrName string) (Template, error) {
	return get[Template](ctx, c, templatePath(idOrName))
}

// CreateTemplate starts to build or rebuild a template. See [Client.FollowBuild].
func (c *Client) CreateTemplate(ctx context.Context, in CreateTemplateRequest) (StartedBuild, error) {
	var out StartedBuild
	_, err := c.call(ctx, http.MethodPost, "/v1/templates", in, &out)
	return out, err
}

// DeleteTemplate deletes a template. Its running sandboxes are not affected.
func (c *Client) DeleteTemplate(ctx context.Context, idOrName string) error {
	_, err := c.call(ctx, http.MethodDelete, templatePath(idOrName), nil, nil)
	return err
}

// UpdateTemplate changes a template's options.
func (c *Client) UpdateTemplate(ctx context.Context, idOrName string, in UpdateTemplateRequest) (Template, error) {
	var out Template
	_, err := c.call(ctx, http.MethodPatch, templatePath(idOrName), in, &out)
	return out, err
}

// SetTemplatePublic sets whether all projects may use a template.
func (c *Client) SetTemplatePublic(ctx context.Context, idOrName string, public bool) (Template, error) {
	return c.UpdateTemplate(ctx, idOrName, UpdateTemplateRequest{Public: &public})
}

// SetTemplateTags points tags to the build of another tag.
func (c *Client) SetTemplateTags(ctx context.Context, idOrName string, in SetTagsRequest) (Template, error) {
	var out Template
	_, err := c.call(ctx, http.MethodPut, templatePath(idOrName)+"/tags", in, &out)
	return out, err
}

// DeleteTemplateTag deletes a tag. A build without tags is deleted with its files.
func (c *Client) DeleteTemplateTag(ctx context.Context, idOrName, tag string) error {
	_, err := c.call(ctx, http.MethodDelete, templatePath(idOrName)+"/tags/"+url.PathEscape(tag), nil, nil)
	return err
}

// PushTemplate starts to push a template to a registry or an archive. See [Client.FollowBuild].
func (c *Client) PushTemplate(ctx context.Context, idOrName string, in PushTemplateRequest) (StartedBuild, error) {
	var out StartedBuild
	_, err := c.call(ctx, http.MethodPost, templatePath(idOrName)+"/push", in, &out)
	return out, err
}

// GetBuild returns a build with its log entries from offset. If nothing has changed, the server waits for a change for up to
// wait, and at most one minute.
func (c *Client) GetBuild(ctx context.Context, id string, offset int, wait time.Duration) (Build, error) {
	q := url.Values{"offset": {strconv.Itoa(offset)}, "wait": {strconv.Itoa(int(wait / time.Second))}}
	return get[Build](ctx, c, withQuery("/v1/builds/"+url.PathEscape(id), q))
}

// CancelBuild cancels a build. It does not affect a finished build.
func (c *Client) CancelBuild(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/builds/"+url.PathEscape(id), nil, nil)
	return err
}

// FollowBuild yields a build after each change, with the log entries that are new. It stops after the last entry of a finished build, or
// after an error. A failed build is not an error: check its State.
func (c *Client) FollowBuild(ctx context.Context, id string) iter.Seq2[Build, error] {
	return func(yield func(Build, error) bool) {
		for offset := 0; ; {
			b, err := c.pollBuild(ctx, id, offset)
			if !yield(b, err) || err != nil || (b.State == BuildReady || b.State == BuildFailed) && len(b.Entries) == 0 {
				return
			}
			offset += len(b.Entries)
		}
	}
}

// pollBuild waits for a build's progress. It retries for two minutes after status 503, because a build can outlast a failover.
func (c *Client) pollBuild(ctx context.Context, id string, offset int) (Build, error) {
	for deadline := time.Now().Add(2 * time.Minute); ; {
		b, err := c.GetBuild(ctx, id, offset, followWait)
		if !IsBusy(err) || time.Now().After(deadline) {
			return b, err
		}
		select {
		case <-ctx.Done():
			return b, ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

// GetUpload reports how much of an archive the server has received.
func (c *Client) GetUpload(ctx context.Context, hash string) (Upload, error) {
	return get[Upload](ctx, c, "/v1/files/"+url.PathEscape(hash))
}

// PutUpload uploads the part of an archive that starts at offset. complete marks the last part.
func (c *Client) PutUpload(ctx context.Context, hash string, offset int64, complete bool, body io.Reader) (Upload, error) {
	q := url.Values{"offset": {strconv.FormatInt(offset, 10)}, "complete": {strconv.FormatBool(complete)}}
	path := withQuery("/v1/files/"+url.PathEscape(hash), q)
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, c.base+path, body)
	if err != nil {
		return Upload{}, fmt.Errorf("send files %s: %w", hash, err)
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	c.Authorize(req)
	resp, err := c.http.Do(req)
	if err != nil {
		return Upload{}, fmt.Errorf("send files %s: %w", hash, err)
	}
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err := errors.Join(err, resp.Body.Close()); err != nil {
		return Upload{}, fmt.Errorf("send files %s: read the response: %w", hash, err)
	}
	if resp.StatusCode/100 != 2 {
		return Upload{}, apiError(resp, text)
	}
	var out Upload
	if err := json.Unmarshal(text, &out); err != nil {
		return Upload{}, fmt.Errorf("send files %s: decode the response: %w", hash, err)
	}
	return out, nil
}
