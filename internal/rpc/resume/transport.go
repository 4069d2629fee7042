package resume

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	ackTimeout = 10 * time.Second
	usualWait  = 10 * time.Second
	maxDelay   = 500 * time.Millisecond
)

// ErrHandOver is the cause with which to cancel a call whose output the agent should hold for another reader.
var ErrHandOver = errors.New("another reader takes over")

var errRefused = errors.New("the call cannot be continued")

// Transport continues the calls that Supports accepts, and passes other requests on. If a call cannot be continued, the caller sees the
// failure that interrupted it.
type Transport struct {
	// Next sends one attempt. It must be safe for concurrent use, also shortly after a call has ended.
	Next http.RoundTripper
	// Ready waits until another attempt is worthwhile, and returns false if the call is over. Nil means that the responses of a
	// proxy decide.
	Ready func(ctx context.Context) bool
	// Final reports whether the failure of a first attempt is left to the caller. It may be nil.
	Final func(r *http.Request, err error) bool
	// Waiting, if set, is called when a stream has been interrupted for longer than a restart usually takes.
	Waiting func()
	// Stopping reports whether the call has ended because this process stops. It may be nil.
	Stopping func() bool
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil || r.ContentLength < 0 || r.ContentLength > MaxBody(r.URL.Path) || !Supports(r.Method, r.URL.Path, r.Header.Get("Content-Type")) {
		return t.Next.RoundTrip(r)
	}
	body, err := io.ReadAll(r.Body)
	if err = errors.Join(err, r.Body.Close()); err != nil {
		return nil, err
	}
	return t.Send(r, body)
}

// Send is RoundTrip for a request that Supports accepts, and whose body has been read.
func (t *Transport) Send(r *http.Request, body []byte) (*http.Response, error) {
	c := &call{Transport: t, request: withBody(r.Clone(r.Context()), body), began: time.Now()}
	c.request.Header.Set(CallHeader, rand.Text())
	res, err := c.open(r.Context(), body)
	if err != nil {
		if r.Context().Err() != nil && strings.Contains(r.URL.Path, Service) {
			c.release(r.Context())
		}
		return nil, err
	}
	switch {
	case !fromAgent(res) || res.StatusCode != http.StatusOK:
	case IsStream(r.URL.Path):
		res.Body, res.ContentLength = newStream(r.Context(), c, res.Body), -1
		res.Header.Del("Content-Length")
	case r.Method == http.MethodGet:
		continueDownload(r.Context(), c, res)
	}
	res.Header.Del(CallHeader)
	return res, nil
}

// call is one call with all its attempts.
type call struct {
	*Transport
	request *http.Request
	began   time.Time
	// passed is the offset up to which the caller has passed the output on.
	passed atomic.Int64
}

func fromAgent(res *http.Response) bool { return res.Header.Get(CallHeader) != "" }

// open sends the request until it gets the agent's response.
func (c *call) open(ctx context.Context, body []byte) (*http.Response, error) {
	first, err := c.Next.RoundTrip(c.request)
	if err == nil && (fromAgent(first) || first.StatusCode < http.StatusBadGateway) || err != nil && c.Final != nil && c.Final(c.request, err) {
		return first, err
	}
	res, lost := c.persist(ctx, func() *http.Request { return c.repetition(ctx, body) })
	if lost != nil {
		return first, err
	}
	if first != nil {
		_ = first.Body.Close()
	}
	return res, nil
}

// repetition returns a request that the agent runs only if it has not done so, and can tell.
func (c *call) repetition(ctx context.Context, body []byte) *http.Request {
	_, path := Split(c.request.URL.Path)
	r := c.followUp(ctx, Prefix+path, body)
	r.Header.Set(AgeHeader, strconv.FormatInt(time.Since(c.began).Milliseconds(), 10))
	return r
}

// followUp returns a further request of the call.
func (c *call) followUp(ctx context.Context, path string, body []byte) *http.Request {
	r := c.request.Clone(ctx)
	base, _ := Split(r.URL.Path)
	r.URL.Path, r.URL.RawPath = base+path, ""
	return withBody(r, body)
}

func withBody(r *http.Request, body []byte) *http.Request {
	r.Body, r.GetBody, r.ContentLength, r.TransferEncoding = http.NoBody, nil, int64(len(body)), nil
	if len(body) > 0 {
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
		r.Body, _ = r.GetBody()
	}
	return r
}

// persist sends requests from build until the agent accepts one.
func (c *call) persist(ctx context.Context, build func() *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	for failures := 0; backOff(ctx, failures) && (c.Ready == nil || c.Ready(ctx)); failures++ {
		if res, err := c.send(build()); err == nil || errors.Is(err, errRefused) {
			return res, err
		}
	}
	return nil, errRefused
}

func backOff(ctx context.Context, failures int) bool {
	return retry.Wait(ctx, retry.Backoff{Min: 10 * time.Millisecond, Max: maxDelay, Jitter: true}.After(failures))
}

// send sends a further request. It returns errRefused if repeating it is useless.
func (c *call) send(r *http.Request) (*http.Response, error) {
	res, err := c.Next.RoundTrip(r)
	if err != nil || fromAgent(res) {
		return res, err
	}
	_ = res.Body.Close()
	switch res.StatusCode {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
	case http.StatusBadGateway:
		if strings.HasPrefix(res.Header.Get("Content-Type"), "application/json") { // from a proxy, not from a load balancer in front of it
			return nil, errRefused
		}
	default:
		return nil, errRefused
	}
	return nil, fmt.Errorf("continue the call: %s", res.Status)
}

// ack acknowledges the output up to offset, or gives the call up if that is negative.
func (c *call) ack(ctx context.Context, offset int64) error {
	ctx, cancel := context.WithTimeout(ctx, ackTimeout)
	defer cancel()
	r := withOffset(c.followUp(ctx, AckPath, nil), offset)
	if offset < 0 && c.Stopping != nil && c.Stopping() {
		r.Header.Set(BrokenHeader, strconv.FormatInt(c.passed.Load(), 10))
	}
	res, err := c.send(r)
	if err != nil {
		return err
	}
	return res.Body.Close()
}

func withOffset(r *http.Request, offset int64) *http.Request {
	r.Header.Del(OffsetHeader)
	if offset >= 0 {
		r.Header.Set(OffsetHeader, strconv.FormatInt(offset, 10))
	}
	return r
}

// release tells the agent in the background that the caller needs no more output. If that fails, the agent waits for Timeout.
func (c *call) release(ctx context.Context) {
	if !errors.Is(context.Cause(ctx), ErrHandOver) {
		go func() { _ = c.ack(context.WithoutCancel(ctx), -1) }()
	}
}
