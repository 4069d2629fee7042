package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
)

// stallTimeout is how long a transfer to or from a registry may make no progress.
const stallTimeout = time.Minute

// watch is a transport that cancels a pull or push if the first response is late or an upload stalls. A stalled download fails only its request.
type watch struct {
	inner     http.RoundTripper
	cancel    context.CancelCauseFunc
	first     *time.Timer
	responded atomic.Bool
	idle      *http.Transport
}

func (c *Client) newWatch(ctx context.Context, host string, by Restrictions) (context.Context, *watch) {
	timeout := c.cfg.ResponseTimeout
	ctx, cancel := context.WithCancelCause(ctx)
	t := &http.Transport{
		Proxy:       envproxy.For,
		DialContext: (&net.Dialer{Timeout: timeout}).DialContext, TLSHandshakeTimeout: timeout,
		ResponseHeaderTimeout: stallTimeout, ForceAttemptHTTP2: true, IdleConnTimeout: stallTimeout,
		// A stall cancels only its stream. Pings close a silent connection before that, so that the retry gets a new one.
		HTTP2: &http.HTTP2Config{SendPingTimeout: stallTimeout / 3, PingTimeout: stallTimeout / 2},
	}
	if by.Restricted {
		c.cfg.Outbound.Guard(t, timeout)
	}
	return ctx, &watch{inner: t, idle: t, cancel: cancel, first: time.AfterFunc(timeout, func() {
		cancel(errdefs.Unavailablef("registry %s did not respond within %s", host, timeout))
	})}
}

func (w *watch) stop() {
	w.first.Stop()
	w.cancel(nil)
	w.idle.CloseIdleConnections()
}

// RoundTrip implements http.RoundTripper.
func (w *watch) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Body != nil && req.Body != http.NoBody {
		req = req.Clone(req.Context())
		req.Body = w.watchSent(req)
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	resp, err := w.inner.RoundTrip(req.WithContext(ctx))
	if errors.Is(err, errdefs.ErrDenied) {
		w.cancel(err) // the library would otherwise retry, falling back to plain HTTP
	}
	if err != nil {
		cancel(nil)
		return nil, err
	}
	resp.Request = req // a resumed download outlives ctx
	if !w.responded.Swap(true) {
		w.first.Stop()
	}
	host := req.URL.Host
	resp.Body = &watchedBody{ReadCloser: resp.Body, cancel: cancel, timer: time.AfterFunc(stallTimeout, func() {
		cancel(errdefs.Unavailablef("registry host %s sent nothing for %s", host, stallTimeout))
	})}
	resp.Body.(*watchedBody).timer.Stop() //nolint:forcetypeassert,errcheck // set above
	return resp, nil
}

// watchSent cancels the push if the registry stops reading the request body.
func (w *watch) watchSent(req *http.Request) io.ReadCloser {
	host := req.URL.Host
	timer := time.AfterFunc(stallTimeout, func() {
		w.cancel(errdefs.Unavailablef("registry host %s accepted no data for %s", host, stallTimeout))
	})
	timer.Stop()
	return &sentBody{ReadCloser: req.Body, timer: timer}
}

// sentBody runs its timer between reads, while the data is being sent.
type sentBody struct {
	io.ReadCloser
	timer *time.Timer
}

func (b *sentBody) Read(p []byte) (int, error) {
	b.timer.Stop()
	n, err := b.ReadCloser.Read(p)
	if err == nil {
		b.timer.Reset(stallTimeout)
	}
	return n, err
}

func (b *sentBody) Close() error {
	b.timer.Stop()
	return b.ReadCloser.Close()
}

// watchedBody runs its timer only while a read is blocked.
type watchedBody struct {
	io.ReadCloser
	timer  *time.Timer
	cancel context.CancelCauseFunc
}

func (b *watchedBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.timer.Reset(stallTimeout)
	defer b.timer.Stop()
	n, err := b.ReadCloser.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = fmt.Errorf("read from the registry: %w", err)
	}
	return n, err
}
