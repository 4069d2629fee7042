package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/url"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// ErrorResponse is the body of every response with a status other than 2xx. Methods return it as an [*APIError].
type ErrorResponse struct {
	// Code repeats the HTTP status.
	Code    int    `json:"code"`
	Message string `json:"message"`
	// ErrorCode is a machine-readable reason. Most errors have none.
	ErrorCode string `json:"error_code,omitempty"`
}

// NextTokenHeader carries the token of a list's next page. It is absent on the last page.
const NextTokenHeader = "X-Next-Token"

// TotalHeader carries the number of sandboxes on all pages of GET /v1/sandboxes.
const TotalHeader = "X-Total-Count"

// APIError is a response with a status other than 2xx.
type APIError struct {
	// StatusCode is the HTTP status.
	StatusCode int
	Message    string
	// RetryAfter is the delay that the server requests before a retry, or 0.
	RetryAfter time.Duration
	// ErrorCode is a machine-readable reason. Most errors have none.
	ErrorCode string
	// RequestID identifies the request in the server's log.
	RequestID string
}

// Error returns the server's message.
func (e *APIError) Error() string { return e.Message }

// IsNotFound reports whether err is a 404 response: the resource does not exist.
func IsNotFound(err error) bool { return hasCode(err, http.StatusNotFound) }

// IsConflict reports whether err is a 409 response: the resource's state does not allow the operation.
func IsConflict(err error) bool { return hasCode(err, http.StatusConflict) }

// IsInvalid reports whether err is a 400 response: the request is invalid.
func IsInvalid(err error) bool { return hasCode(err, http.StatusBadRequest) }

// IsUnauthorized reports whether err is a 401 response: the key is missing, expired or revoked.
func IsUnauthorized(err error) bool { return hasCode(err, http.StatusUnauthorized) }

// IsDenied reports whether err is a 401 or 403 response.
func IsDenied(err error) bool {
	return hasCode(err, http.StatusUnauthorized) || hasCode(err, http.StatusForbidden)
}

// IsBusy reports whether err is a 429 or 503 response: a later retry can succeed.
func IsBusy(err error) bool {
	return hasCode(err, http.StatusServiceUnavailable) || hasCode(err, http.StatusTooManyRequests)
}

func hasCode(err error, code int) bool {
	var e *APIError
	return errors.As(err, &e) && e.StatusCode == code
}

// Client calls the /v1 API. It is safe for concurrent use. Requests have no timeout other than their context's.
type Client struct {
	base string
	key  string
	// project is the project that requests address. It is empty for the caller's default.
	project     string
	own         bool // see WithOwnKeys
	checkAccess bool // see WithAccessCheck
	http        *http.Client
	// supported is set once the server's version has been checked.
	supported *atomic.Bool
}

// maxResponse limits the size of a response, in bytes.
const maxResponse = 64 << 20

// New returns a client for the server at baseURL, such as http://127.0.0.1:3000. key is an API key or a session token.
func New(baseURL, key string) *Client {
	return &Client{base: strings.TrimRight(baseURL, "/"), key: key, http: &http.Client{Transport: transport("")}, supported: new(atomic.Bool)}
}

// NewLocal returns a client for the daemon on this host. It uses the daemon's Unix socket and needs no key.
func NewLocal(socket string) *Client {
	return &Client{base: "http://cloister", http: &http.Client{Transport: transport(socket)}, supported: new(atomic.Bool)}
}

func transport(socket string) *http.Transport {
	t := NewTransport()
	if socket != "" {
		t.Proxy = nil
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "unix", socket)
		}
	}
	return t
}

// WithTransport returns a client that sends its requests with t, such as a [NewTransport] that trusts a private CA.
func (c *Client) WithTransport(t http.RoundTripper) *Client {
	next := *c
	next.http = &http.Client{Transport: t}
	return &next
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// stream sends in as JSON, and returns the body of a successful response. The caller closes it.
func (c *Client) stream(ctx context.Context, method, path string, in any) (io.ReadCloser, error) {
	req, err := c.request(ctx, method, path, in)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	if resp.StatusCode != http.StatusOK {
		defer func() { _ = resp.Body.Close() }()                // read only
		body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20)) // the status is enough without it
		return nil, apiError(resp, body)
	}
	return resp.Body, nil
}

// call sends in as JSON and decodes the response into out. Either may be nil.
func (c *Client) call(ctx context.Context, method, path string, in, out any) (http.Header, error) {
	if c.checkAccess && method == http.MethodGet {
		if err := c.checkRead(ctx, path); err != nil {
			return nil, err
		}
	}
	req, err := c.request(ctx, method, path, in)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	defer func() { _ = resp.Body.Close() }() // fully read below
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
	if err != nil {
		return nil, fmt.Errorf("%s %s: read the response: %w", method, path, err)
	}
	if len(body) > maxResponse {
		return nil, fmt.Errorf("%s %s: the response is larger than %d bytes", method, path, maxResponse)
	}
	if resp.StatusCode < 200 || resp.StatusCode > 299 {
		return nil, apiError(resp, body)
	}
	if out == nil {
		return resp.Header, nil
	}
	if err := json.Unmarshal(body, out); err != nil {
		return nil, fmt.Errorf("%s %s: decode the response: %w", method, path, err)
	}
	return resp.Header, nil
}

func (c *Client) request(ctx context.Context, method, path string, in any) (*http.Request, error) {
	var body io.Reader
	if in != nil {
		text, err := json.Marshal(in)
		if err != nil {
			return nil, fmt.Errorf("%s %s: encode the request: %w", method, path, err)
		}
		body = bytes.NewReader(text)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, body)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	if in != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	req.Header.Set("User-Agent", "cloister ("+runtime.GOOS+"/"+runtime.GOARCH+")")
	c.Authorize(req)
	return req, nil
}

// Authorize adds the client's key and project to a request. Use it for routes that have no method.
func (c *Client) Authorize(req *http.Request) {
	if c.key != "" {
		req.Header.Set("X-Api-Key", c.key)
	}
	if c.project != "" {
		req.Header.Set(ProjectHeader, c.project)
	}
}

func apiError(resp *http.Response, body []byte) error {
	e := &APIError{StatusCode: resp.StatusCode, RequestID: resp.Header.Get("X-Request-Id")}
	if n, err := strconv.Atoi(resp.Header.Get("Retry-After")); err == nil && n >= 0 {
		e.RetryAfter = time.Duration(n) * time.Second
	}
	var w ErrorResponse
	if json.Unmarshal(body, &w) == nil {
		e.Message, e.ErrorCode = w.Message, w.ErrorCode
	}
	if e.Message == "" {
		e.Message = "the server returned " + resp.Status
	}
	return e
}

// get sends a GET request and decodes the response.
func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	var out T
	_, err := c.call(ctx, http.MethodGet, path, nil, &out)
	return out, err
}

// withQuery appends the non-empty parameters to path.
func withQuery(path string, q url.Values) string {
	for name, values := range q {
		if len(values) == 1 && values[0] == "" {
			q.Del(name)
		}
	}
	if len(q) == 0 {
		return path
	}
	return path + "?" + q.Encode()
}

// formatInt formats n. It returns "" for 0.
func formatInt(n int64) string {
	if n == 0 {
		return ""
	}
	return strconv.FormatInt(n, 10)
}

// formatTime formats t. It returns "" for the zero time.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// pages iterates over a paginated list. The iteration stops after an error.
func pages[T any](page func(next string) ([]T, string, error)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for next, more := "", true; more; more = next != "" {
			items, following, err := page(next)
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			for _, v := range items {
				if !yield(v, nil) {
					return
				}
			}
			next = following
		}
	}
}
