package failover

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// originHeader describes the client of a forwarded request. Only a connection with a server's certificate can set it.
	originHeader = "Cloister-Origin"
	// maxHops limits how often a request is forwarded. A leader that steps down forwards the requests that it was holding.
	maxHops = 4
	// resendDelay is the delay before a request is sent again, after the leader did not accept a connection.
	resendDelay = 50 * time.Millisecond
)

// origin describes the client of a request.
type origin struct {
	address string
	tls     bool
	// root means that the request came from a server's Unix socket.
	root bool
	hops int
	// term is the one whose leader the request was first forwarded to.
	term     types.Term
	delivery types.Delivery
}

func (o origin) String() string {
	return url.Values{
		"address": {o.address}, "tls": {strconv.FormatBool(o.tls)}, "root": {strconv.FormatBool(o.root)}, "hops": {strconv.Itoa(o.hops)}, "term": {o.term.String()},
		"waited": {time.Since(o.delivery.Arrival).String()}, "attempt": {o.delivery.Attempt}, "abandoned": o.delivery.Abandoned, // the servers' clocks may differ
	}.Encode()
}

func parseOrigin(text string) origin {
	v, _ := url.ParseQuery(text) // a server wrote it
	hops, _ := strconv.Atoi(v.Get("hops"))
	o := origin{address: v.Get("address"), tls: v.Get("tls") == "true", root: v.Get("root") == "true", hops: hops}
	_ = o.term.UnmarshalText([]byte(v.Get("term")))  // a request without a term is not checked
	waited, _ := time.ParseDuration(v.Get("waited")) // servers before 0.7 send none
	o.delivery = types.Delivery{Arrival: time.Now().Add(-waited), Attempt: v.Get("attempt"), Abandoned: v["abandoned"]}
	return o
}

// Handler returns a handler that serves each request on the leader. With root, requests have the permissions of the Unix socket.
func (e *Elector) Handler(root bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isRead(r) {
			defer e.beginClientWrite()()
		}
		from := origin{address: r.RemoteAddr, tls: r.TLS != nil, root: root}
		if from.delivery.Arrival = cmp.Or(types.DeliveryOf(r.Context()).Arrival, time.Now()); isSDKCreate(r) {
			e.dispatchCreate(w, r, from)
		} else {
			e.dispatch(w, r, from)
		}
	})
}

// destination is where a request or connection goes: this server's term, or else another server.
type destination struct {
	term   *term
	leader store.Leader
	// tenure and requests are those of the Elector.
	tenure, requests context.Context //nolint:containedctx // the lifetime of the leader's term
}

// route waits for a leader until a deadline, which this server's step-down or start of a term extends. accept is called under mu, and
// reports whether this server's term takes the request. Errors: ErrUnavailable.
func (e *Elector) route(ctx context.Context, deadline time.Time, accept func(*term) bool) (d destination, err error) {
	latest := deadline.Add(types.MaxRestart - holdTimeout)
	found := func() bool {
		switch t := e.term; {
		case t != nil && t.serving() && accept(t):
			d = destination{term: t}
		case e.followsOther():
			d = destination{leader: e.leader, tenure: e.tenure, requests: e.requests}
		case t != nil && t.draining:
			deadline = time.Now().Add(holdTimeout)
			return false
		case t != nil && !t.settled && t.ctx.Err() == nil:
			if deadline = time.Now().Add(holdTimeout); deadline.After(latest) {
				deadline = latest
			}
			return false
		default:
			return false
		}
		return true
	}
	e.mu.Lock()
	ok := found() // the common case needs no timer
	e.mu.Unlock()
	if ok {
		return d, nil
	}
	for ctx.Err() == nil && time.Now().Before(deadline) {
		waiting, cancel := context.WithDeadline(ctx, deadline)
		ok := e.await(waiting, found)
		if cancel(); ok {
			return d, nil
		}
	}
	return d, errNoLeader()
}

func (e *Elector) dispatch(w http.ResponseWriter, r *http.Request, from origin) {
	r.Header.Del(originHeader)
	if !isRead(r) {
		if from.hops > 0 {
			defer e.beginRelay()()
		}
		e.delayAfterFreeze(r)
	}
	var inFlight *int
	accept := func(t *term) bool {
		if !t.settled || t.draining {
			return false
		}
		if inFlight = &t.writes; isRead(r) {
			inFlight = &t.reads
		}
		*inFlight++
		return true
	}
	for deadline, first := time.Now().Add(holdTimeout), true; ; first = false {
		d, err := e.route(r.Context(), deadline, accept)
		if d.term != nil {
			defer e.finish(d.term, inFlight)
		}
		again := false
		if err == nil {
			again, err = e.deliver(w, r, from, d)
		}
		if err == nil {
			return
		}
		if first { // a long poll has spent its time at the old leader
			deadline = time.Now().Add(holdTimeout)
		}
		if !again || time.Now().After(deadline) || !retry.Wait(r.Context(), resendDelay) {
			httpio.Fail(w, err)
			return
		}
	}
}

// deliver serves a request in this server's term, or forwards it. Its results are those of forward.
func (e *Elector) deliver(w http.ResponseWriter, r *http.Request, from origin, d destination) (again bool, err error) {
	if !isRead(r) {
		if err := e.checkWanted(r, from); err != nil {
			return false, err
		}
	}
	if d.term == nil {
		return e.forward(w, r, from, d)
	}
	if isSDKCreate(r) {
		w = termWriter{w, e, d.term}
	}
	d.term.serveClient(w, r, from)
	return false, nil
}

func isRead(r *http.Request) bool { return r.Method == http.MethodGet || r.Method == http.MethodHead }

// finish records the end of a request.
func (e *Elector) finish(t *term, inFlight *int) {
	e.mu.Lock()
	*inFlight--
	awaited := t.draining
	e.mu.Unlock()
	if awaited {
		e.update(func() {})
	}
}

// beginRelay counts a write from another server, until the returned function is called.
func (e *Elector) beginRelay() (end func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.count(&e.relays)
}

func (t *term) serveClient(w http.ResponseWriter, r *http.Request, from origin) {
	handler := t.plane.API
	if from.root {
		handler = t.plane.Root
	}
	r, cancel := within(t.ctx, r.WithContext(types.WithDelivery(r.Context(), from.delivery)))
	defer cancel()
	if r.RemoteAddr = from.address; from.hops > 0 {
		if r.TLS = nil; from.tls {
			r.TLS = &tls.ConnectionState{HandshakeComplete: true}
		}
	}
	handler.ServeHTTP(w, r)
}

// within returns a copy of a request that is canceled with ErrDeposed when term is done.
func within(term context.Context, r *http.Request) (*http.Request, func()) {
	ctx, cancel := context.WithCancelCause(r.Context())
	stop := context.AfterFunc(term, func() { cancel(store.ErrDeposed) })
	return r.WithContext(ctx), func() { stop(); cancel(nil) }
}

// attempt is the state of one forwarded request.
type attempt struct {
	from    origin
	address string
	// connected means that the leader may have received the request.
	connected atomic.Bool
	err       error
}

type attemptKey struct{}

// forward sends a request to the leader. After an error it has written nothing, and reports whether sending it again is safe.
func (e *Elector) forward(w http.ResponseWriter, r *http.Request, from origin, d destination) (again bool, err error) {
	if from.hops == 0 {
		from.term = d.leader.Term
	}
	if from.hops++; from.hops > maxHops {
		return false, errNoLeader()
	}
	a := &attempt{from: from, address: d.leader.Address}
	r, cancel := within(d.requests, r)
	defer cancel()
	if isDismissible(r) {
		r, cancel = within(e.dismissed, r)
		defer cancel()
	}
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { a.connected.Store(true) }}
	r = r.WithContext(httptrace.WithClientTrace(context.WithValue(r.Context(), attemptKey{}, a), trace))
	r.Body = io.NopCloser(r.Body) // the next attempt needs it
	e.forwarder.ServeHTTP(w, r)
	switch {
	case a.err == nil:
		return false, nil
	case e.dismissed.Err() != nil && isDismissible(r):
		return false, errDismissed()
	case !a.connected.Load(), isRead(r) && r.ContentLength == 0:
		return true, errdefs.Unavailablef("the leader at %s is unreachable: %v", d.leader.Address, a.err)
	}
	if isSDKCreate(r) {
		w.Header().Set(termEndedHeader, "true")
	}
	return false, httpio.Interrupted(r, "the leader at "+d.leader.Address+" failed before it responded")
}

func (e *Elector) newForwarder() http.Handler {
	attemptOf := func(r *http.Request) *attempt {
		return r.Context().Value(attemptKey{}).(*attempt) //nolint:errcheck,forcetypeassert // set by forward
	}
	return &httputil.ReverseProxy{
		Transport: e.transport, BufferPool: &buffers{}, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
		ErrorHandler: func(_ http.ResponseWriter, r *http.Request, err error) { attemptOf(r).err = err },
		Rewrite: func(p *httputil.ProxyRequest) {
			a := attemptOf(p.In)
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.RawQuery = "http", a.address, p.In.URL.RawQuery
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} { // the leader decides whether to trust them
				if values := p.In.Header[name]; values != nil {
					p.Out.Header[name] = values
				}
			}
			p.Out.Header.Set(originHeader, a.from.String())
		},
	}
}

// buffers implements httputil.BufferPool.
type buffers struct{ pool sync.Pool }

type buffer = [32 << 10]byte

// Get returns a buffer.
func (b *buffers) Get() []byte {
	if free, ok := b.pool.Get().(*buffer); ok {
		return free[:]
	}
	return new(buffer)[:]
}

// Put takes back a result of Get.
func (b *buffers) Put(free []byte) { b.pool.Put((*buffer)(free)) }

// newTransport returns the transport for requests to other servers. It speaks HTTP/1.1, which can carry WebSockets.
func (e *Elector) newTransport() *http.Transport {
	return &http.Transport{
		DisableCompression: true, MaxIdleConnsPerHost: 256, IdleConnTimeout: time.Minute, ExpectContinueTimeout: time.Second,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return e.dialServer(ctx, address, protoServer)
		},
	}
}

func (e *Elector) dialServer(ctx context.Context, address, proto string) (net.Conn, error) {
	c, err := link.Dial(ctx, address, e.cfg.Identity.ClientTLS(types.Member{Role: types.RoleServer}), proto)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Client returns a client whose requests go to the Local routes of the server at an address, whatever their URL's host.
func (e *Elector) Client(address string) *http.Client {
	return &http.Client{Transport: toServer{e.transport, address}}
}

type toServer struct {
	transport http.RoundTripper
	address   string
}

// RoundTrip implements http.RoundTripper. Errors: ErrUnavailable.
func (t toServer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = t.address
	resp, err := t.transport.RoundTrip(r)
	if err != nil && !errors.Is(err, errdefs.ErrUnavailable) {
		err = fmt.Errorf("%w: %w", errdefs.ErrUnavailable, err)
	}
	return resp, err
}

// Call sends a request to the server at an address and returns the body of a successful response. Errors: ErrNotFound, ErrUnavailable.
func (e *Elector) Call(ctx context.Context, address, method, path string, body io.Reader) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, link.BaseURL+path, body)
	if err != nil {
		return nil, err
	}
	resp, err := e.Client(address).Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusOK {
		return resp.Body, nil
	}
	defer func() { _ = resp.Body.Close() }() // only read
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
	if resp.StatusCode == http.StatusNotFound {
		return nil, errdefs.NotFoundf("server %s: %s", address, text)
	}
	return nil, errdefs.Unavailablef("server %s: status %d: %s", address, resp.StatusCode, text)
}
