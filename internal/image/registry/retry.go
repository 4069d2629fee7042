package registry

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"path"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// How often a request is sent. The first contact fails fast, so that the next mirror or source gets its turn.
const (
	contactTries  = 3
	manifestTries = 5
	blobTries     = 9
)

// maxManifestBytes limits the manifests that are buffered and passed between nodes.
const maxManifestBytes = 256 << 10

func retryDelay(failures int) time.Duration {
	return retry.Backoff{Min: 250 * time.Millisecond, Max: 20 * time.Second, Jitter: true}.After(failures)
}

// retrier is the transport of a pull. It repeats failed requests, waits for rate limits, and resumes interrupted blobs.
type retrier struct {
	inner      http.RoundTripper
	spec       pullSpec
	repository name.Repository
	auth       authn.Authenticator
	limits     *rateLimits
	// fail ends the pull with an error that the layer's reader must not reinterpret.
	fail context.CancelCauseFunc

	// manifests collects the value for Request.Manifests, unless it is nil. A pull reads its manifests one after the other.
	manifests map[string][]byte
}

// firstRequest returns the request that was redirected to req.
func firstRequest(req *http.Request) *http.Request {
	for req.Response != nil && req.Response.Request != nil {
		req = req.Response.Request
	}
	return req
}

// resourceOf returns "blobs" or "manifests" for such a request.
func resourceOf(req *http.Request) string { return path.Base(path.Dir(firstRequest(req).URL.Path)) }

// RoundTrip implements http.RoundTripper.
func (r *retrier) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method != http.MethodGet && req.Method != http.MethodHead {
		return r.inner.RoundTrip(req)
	}
	if mediaType, body, ok := bytes.Cut(r.spec.Manifests[req.URL.String()], []byte("\n")); ok && req.Method == http.MethodGet {
		return &http.Response{
			StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {string(mediaType)}}, Request: req,
			Body: io.NopCloser(bytes.NewReader(body)), ContentLength: int64(len(body)),
		}, nil
	}
	resp, err := r.send(req)
	first := firstRequest(req)
	if err == nil && resp.StatusCode == http.StatusOK && req.Method == http.MethodGet && resourceOf(req) == "blobs" && first.Header.Get("Range") == "" {
		resp.Body = &resumingBody{ReadCloser: resp.Body, retrier: r, req: first}
	}
	return resp, err
}

// send returns the first response that a retry would not change, or else the last one.
func (r *retrier) send(req *http.Request) (*http.Response, error) {
	ctx, deadline := req.Context(), time.Now().Add(r.spec.maxWait)
	tries := cmp.Or(map[string]int{"manifests": manifestTries, "blobs": blobTries}[resourceOf(req)], contactTries)
	for failures := 0; ; failures++ {
		release, err := r.awaitLimit(req, deadline)
		if err != nil {
			return nil, err
		}
		resp, err := r.sendOnce(req)
		limited := r.recordLimit(req, resp)
		release()
		if ctx.Err() != nil || !isTransient(resp, err, tries > contactTries) {
			return resp, err
		}
		delay := retryDelay(failures)
		if !limited && (failures+1 >= tries || time.Until(deadline) < delay) {
			return resp, err
		}
		if resp != nil {
			_ = resp.Body.Close() // only its status matters
		}
		if !limited && !retry.Wait(ctx, delay) {
			return nil, context.Cause(ctx)
		}
	}
}

// sendOnce reads a manifest completely, so that an interruption fails the request.
func (r *retrier) sendOnce(req *http.Request) (*http.Response, error) {
	resp, err := r.inner.RoundTrip(req)
	if err != nil || resp.StatusCode != http.StatusOK || req.Method != http.MethodGet || resourceOf(req) != "manifests" {
		return resp, err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxManifestBytes))
	if err != nil {
		return nil, errors.Join(err, resp.Body.Close())
	}
	if r.manifests != nil && len(body) < maxManifestBytes {
		r.manifests[firstRequest(req).URL.String()] = append([]byte(resp.Header.Get("Content-Type")+"\n"), body...)
	}
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(body), resp.Body), resp.Body}
	return resp, nil
}

// isTransient reports whether a retry may have another result. reached means that the registry has responded before.
func isTransient(resp *http.Response, err error, reached bool) bool {
	if err != nil {
		return reached || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	}
	code := resp.StatusCode
	return code == http.StatusRequestTimeout || code == http.StatusTooManyRequests || code >= http.StatusInternalServerError && code != http.StatusNotImplemented
}
