package handover

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

const (
	// relayHeader describes the client of a relayed request. It has an effect only on the peer socket.
	relayHeader = "Cloister-Relay"
	// drainWrites and drainReads are how long a handover waits for the requests in flight. Many reads are streams. The SDKs wait a minute
	// for the requests that are held meanwhile.
	drainWrites = 30 * time.Second
	drainReads  = time.Second
	drainPoll   = 5 * time.Millisecond
)

// Gate returns a handler that uses h until CloseGate, and then the next daemon's handler of the same name. It also repeats a request there
// that h turns away because of the handover, such as a waiting create. isStream, which may be nil, selects the writes that Drain treats as
// reads.
func (d *Daemon) Gate(name string, h http.Handler, isStream func(*http.Request) bool) http.Handler {
	d.handlers[name] = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		inFlight, arrival := &d.writes, cmp.Or(types.DeliveryOf(r.Context()).Arrival, time.Now())
		if r.Method == http.MethodGet || r.Method == http.MethodHead || isStream != nil && isStream(r) {
			inFlight = &d.reads
		}
		if d.serveOwn(w, r, h, inFlight) {
			return
		}
		socket.Dismiss(w, r)
		r = r.Clone(r.Context())
		r.Header.Set(relayHeader, url.Values{
			"to": {name}, "address": {r.RemoteAddr}, "tls": {strconv.FormatBool(r.TLS != nil)}, "arrival": {arrival.Format(time.RFC3339Nano)},
		}.Encode())
		d.relay.ServeHTTP(w, r)
	})
	return d.handlers[name]
}

// serveOwn reports whether this daemon has responded.
func (d *Daemon) serveOwn(w http.ResponseWriter, r *http.Request, h http.Handler, inFlight *atomic.Int64) bool {
	inFlight.Add(1)
	defer inFlight.Add(-1)
	if d.closed.Load() {
		return false
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	defer context.AfterFunc(d.aborted, func() { cancel(errdefs.Unavailablef("the daemon is reloading")) })() //nolint:contextcheck // only a trigger
	again := func(h http.Header) bool { return d.closed.Load() && h.Get(httpio.ShouldRetryHeader) == "true" }
	return httpio.Attempt(w, r, again, func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(w, r.WithContext(ctx)) })
}

// CloseGate leaves further API requests to the next daemon.
func (d *Daemon) CloseGate() {
	d.detach(d.socket) // first, or this daemon would relay to itself
	d.closed.Store(true)
}

// Drain waits for the API requests in flight, and cancels those that take too long. Preconditions: CloseGate has been called.
func (d *Daemon) Drain(ctx context.Context) {
	await := func(timeout time.Duration, inFlight *atomic.Int64) {
		for end := time.Now().Add(timeout); inFlight.Load() > 0 && time.Now().Before(end) && retry.Wait(ctx, drainPoll); {
			continue
		}
	}
	await(drainWrites, &d.writes)
	await(drainReads, &d.reads)
	d.abort()
	await(drainReads, &d.writes)
	await(drainReads, &d.reads)
}

// Withdraw stops accepting clients, and makes the proxy use the next daemon.
func (d *Daemon) Withdraw() {
	d.detach(d.lasting...)
	d.move()
}

func (d *Daemon) newRelay() http.Handler {
	return &httputil.ReverseProxy{
		Transport: &http.Transport{
			DisableKeepAlives: true, DisableCompression: true, ExpectContinueTimeout: time.Minute,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return d.dial(ctx) },
		},
		FlushInterval: -1, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, _ error) {
			httpio.Fail(w, httpio.Interrupted(r, "the reloaded daemon stopped before it responded"))
		},
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.RawQuery = "http", "cloister", p.In.URL.RawQuery
			// The next daemon decides whether to trust the first ones. A client can have the last one removed by naming it in Connection.
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", relayHeader} {
				if values := p.In.Header[name]; values != nil {
					p.Out.Header[name] = values
				}
			}
		},
	}
}

// serveRelayed serves a request as if its client had connected to this daemon.
func (d *Daemon) serveRelayed(w http.ResponseWriter, r *http.Request) {
	from, _ := url.ParseQuery(r.Header.Get(relayHeader)) // a daemon wrote it
	h := d.handlers[from.Get("to")]
	if h == nil {
		httpio.Fail(w, errdefs.Unavailablef("this host no longer serves the API"))
		return
	}
	arrival, _ := time.Parse(time.RFC3339Nano, from.Get("arrival")) // a daemon before 0.7 sends none
	r = r.Clone(types.WithDelivery(r.Context(), types.Delivery{Arrival: arrival}))
	r.Header.Del(relayHeader)
	if r.RemoteAddr = from.Get("address"); from.Get("tls") == "true" {
		r.TLS = &tls.ConnectionState{HandshakeComplete: true}
	}
	h.ServeHTTP(w, r)
}
