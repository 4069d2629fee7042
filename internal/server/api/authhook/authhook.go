// Package authhook calls the external authorization service that the setting auth-callback-url names.
//
// It caches decisions for a few seconds and fails closed: without a response, the request is rejected. The cache lock is not held during a
// call.
package authhook

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
	"github.com/cloister-dev/cloister/internal/lib/flight"
)

// Request is the JSON body that is sent to the service.
type Request struct {
	// User is the calling user, if any. Key is the name of the API key, and Role is its role.
	User string `json:"user,omitempty"`
	Key  string `json:"key"`
	Role string `json:"role"`
	// Verb and Resource are named as in grants, such as "create" and "sandboxes".
	Verb     string `json:"verb"`
	Resource string `json:"resource"`
	Project  string `json:"project"`
}

// caller describes the caller for error messages.
func (q Request) caller() string {
	if q.User != "" {
		return "user " + q.User
	}
	return "key " + q.Key
}

const (
	// timeout is the timeout of a call.
	timeout = 3 * time.Second
	// cacheTTL is how long a decision is cached.
	cacheTTL = 10 * time.Second
	// maxCached limits the number of cached decisions.
	maxCached = 10_000
	// maxReason limits the denial text that is passed to the caller, in bytes.
	maxReason = 500
)

// Client is a client of one authorization service. It is safe for concurrent use.
type Client struct {
	url    string
	client *http.Client
	calls  flight.Group[Request, decision]

	mu    sync.Mutex
	cache map[Request]decision
}

// decision is a cached decision. A nil error allows the request.
type decision struct {
	err     error
	expires time.Time
}

// New returns a client of the service at a URL.
func New(to string) *Client {
	t := &http.Transport{Proxy: envproxy.For, MaxIdleConnsPerHost: 8, IdleConnTimeout: time.Minute}
	return &Client{url: to, client: &http.Client{Transport: t, Timeout: timeout}, cache: make(map[Request]decision)}
}

// Authorize returns nil if the service allows the request, ErrDenied if it denies it, and ErrUnavailable if there is no valid response.
func (a *Client) Authorize(ctx context.Context, q Request) error {
	a.mu.Lock()
	v, known := a.cache[q]
	a.mu.Unlock()
	if known && time.Now().Before(v.expires) {
		return v.err
	}
	v, _, err := a.calls.Do(ctx, q, func(ctx context.Context) (decision, error) { return a.call(ctx, q) })
	if err != nil {
		if in, ok := errors.AsType[*url.Error](err); ok {
			err = in.Err // drop the URL, which may contain a secret
		}
		return errdefs.Unavailablef("cannot authorize the change: the service at auth-callback-url is unavailable: %v", err)
	}
	return v.err
}

func (a *Client) call(ctx context.Context, q Request) (decision, error) {
	body, err := json.Marshal(q)
	if err != nil {
		return decision{}, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, a.url, bytes.NewReader(body))
	if err != nil {
		return decision{}, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := a.client.Do(req)
	if err != nil {
		return decision{}, err
	}
	defer func() { _ = resp.Body.Close() }() // only read from
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxReason))
	if err != nil {
		return decision{}, err
	}
	v := decision{expires: time.Now().Add(cacheTTL)}
	switch resp.StatusCode {
	case http.StatusOK, http.StatusNoContent:
	case http.StatusForbidden:
		v.err = errdefs.Deniedf("%s may not %s %s in the project %s: denied by the service at auth-callback-url: %q", q.caller(), q.Verb, q.Resource, q.Project, bytes.TrimSpace(text))
	default:
		return decision{}, fmt.Errorf("unexpected status %s: expected 200 (allow) or 403 (deny)", resp.Status)
	}
	a.store(q, v)
	return v, nil
}

func (a *Client) store(q Request, v decision) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.cache) >= maxCached {
		clear(a.cache)
	}
	a.cache[q] = v
}

// Close closes idle connections.
func (a *Client) Close() { a.client.CloseIdleConnections() }
