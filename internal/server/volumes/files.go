package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// ErrNoSpace means that the disk of a volume is full.
var ErrNoSpace = errors.New("no space left")

// FileRequest is a request for the files of a volume, in the form of E2B's volume content API.
type FileRequest struct {
	Method string
	// Part is dir, file or path.
	Part  string
	Query url.Values
	// Range is an HTTP Range header, or empty for the whole file.
	Range string
	// Body has Length bytes. Length is -1 if it is unknown.
	Body   io.Reader
	Length int64
}

// maxErrorBody limits how much of a node's error response is read, in bytes.
const maxErrorBody = 1 << 10

// Files forwards a request to the volume's node. The caller must close the response body. Changes are rejected while a sandbox mounts a
// volume that is not shared.
// Errors: ErrNotFound for the volume or the path, ErrConflict, ErrInvalid, ErrNoSpace, ErrUnavailable, and ErrExhausted for an upload
// beyond the quota.
func (s *Manager) Files(ctx context.Context, id types.VolumeID, req *FileRequest) (*http.Response, error) {
	v, err := s.GetRecord(ctx, string(id))
	if err != nil {
		return nil, err
	}
	if err := s.ensureAttached(ctx, &v); err != nil {
		return nil, err
	}
	if v.Snapshot && req.Method != http.MethodGet {
		return nil, errdefs.Conflictf("volume %s is a snapshot and is read-only; change a clone of it", v.Name)
	}
	if req.Method != http.MethodGet {
		release, err := s.lock(&v, edits)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	send := s.requestFiles
	if req.Method == http.MethodPut && isMeasured(s.cluster, &v) {
		send = s.uploadWithinQuota
	}
	resp, err := send(ctx, &v, req)
	if err != nil {
		return nil, fmt.Errorf("volume %s: %w", v.Name, err)
	}
	return resp, nil
}

func (s *Manager) requestFiles(ctx context.Context, v *types.Volume, req *FileRequest) (*http.Response, error) {
	if s.cfg.HTTPClient == nil {
		return nil, errdefs.Unavailablef("this server cannot access files on nodes")
	}
	client, err := s.cfg.HTTPClient(v.Node)
	if err != nil {
		return nil, err
	}
	out, err := http.NewRequestWithContext(ctx, req.Method, "http://node/volumes/"+string(v.ID)+"/"+req.Part+"?"+req.Query.Encode(), req.Body)
	if err != nil {
		return nil, errdefs.Invalidf("%v", err)
	}
	if out.ContentLength = req.Length; req.Length == 0 {
		out.Body = http.NoBody // otherwise net/http treats the length as unknown
	}
	if req.Range != "" {
		out.Header.Set("Range", req.Range)
	}
	resp, err := client.Do(out)
	if err != nil {
		client.CloseIdleConnections()
		return nil, fmt.Errorf("%w: node %s is unreachable: %w", errdefs.ErrUnavailable, s.cluster.Nodes.NameOf(v.Node), err)
	}
	resp.Body = closingBody{resp.Body, client}
	if resp.StatusCode < http.StatusMultipleChoices || resp.StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return resp, nil
	}
	defer func() { _ = resp.Body.Close() }() // read below
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	return nil, errors.Join(statusError(resp.StatusCode, strings.TrimSpace(string(text))), err)
}

// closingBody is a response body that also closes the client's connection.
type closingBody struct {
	io.ReadCloser
	client *http.Client
}

func (b closingBody) Close() error {
	err := b.ReadCloser.Close()
	b.client.CloseIdleConnections()
	return err
}

// statusError converts a node's error response to an error of the matching kind. A node too old for volumes responds with 404.
func statusError(status int, text string) error {
	switch status {
	case http.StatusNotFound:
		return errdefs.NotFoundf("%s", text)
	case http.StatusConflict:
		return errdefs.Conflictf("%s", text)
	case http.StatusBadRequest:
		return errdefs.Invalidf("%s", text)
	case http.StatusInsufficientStorage:
		return fmt.Errorf("%w: %s", ErrNoSpace, text)
	}
	return errdefs.Unavailablef("the volume's node responded with status %d: %s", status, text)
}
