package proxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// stopReasonWait is how long the proxy waits to learn why a sandbox stopped. The node closes the sandbox's connections immediately, but
	// the reason arrives through the routing table.
	stopReasonWait     = 300 * time.Millisecond
	routeLookupTimeout = time.Second
)

// errShutdown means that the proxy is shutting down.
var errShutdown = errors.New("the proxy is shutting down")

// forwarder is the data path: it forwards requests to guests over HTTP/1.1. It makes no routing decisions.
type forwarder struct {
	guests       *guests
	waits        *waits
	holders      *holders
	router       router
	metrics      *metrics
	commands     atomic.Int64        // see Proxy.Commands
	uploads      *semaphore.Weighted // see uploadBudget
	maxResumeAge time.Duration
	reverse      httputil.ReverseProxy // the settings common to all requests
}

func newForwarder(cfg Config, m *metrics) *forwarder {
	g := &guests{
		dialer: cfg.Dialer, dialTimeout: cfg.DialTimeout, maxRequests: cfg.MaxRequestsPerSandbox, metrics: m,
		byID: make(map[types.SandboxID]*guest), lastSweep: time.Now(),
	}
	return &forwarder{
		guests:       g,
		waits:        &waits{router: cfg.Router, sync: cfg.Sync, guests: g, signatures: cfg.Signatures, timeout: cfg.WaitTimeout, metrics: m},
		holders:      &holders{server: cfg.Signatures, router: cfg.Router, guests: g, every: recheckEvery, verdicts: make(map[types.Holder]verdict)},
		router:       cfg.Router,
		uploads:      semaphore.NewWeighted(uploadBudget),
		maxResumeAge: maxResumeAge,
		metrics:      m,
		reverse:      httputil.ReverseProxy{FlushInterval: -1, ErrorLog: slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug)},
	}
}

// forward forwards r to its guest and relays the response. It returns a failure only if no response has been started. If a started response
// cannot be completed, it aborts the client's connection by panicking with http.ErrAbortHandler.
func (f *forwarder) forward(w http.ResponseWriter, r *http.Request, dest destination, o *outcome) *failure {
	ctx, cancel := context.WithCancelCause(r.Context())
	ex := &exchange{forwarder: f, dest: dest, client: r, control: http.NewResponseController(w), cancel: cancel, outcome: o}
	if r.Body != nil && r.Body != http.NoBody && r.ContentLength != 0 {
		ex.upload = &upload{body: r.Body, metrics: f.metrics}
		if r.ProtoMajor == 1 {
			_ = ex.control.EnableFullDuplex() // without full duplex, the exchange is only slower
		}
	}
	var joined conns
	var fail *failure
	ex.dest, joined, fail = f.enter(ctx, dest, ex)
	if fail != nil {
		cancel(nil)
		return fail
	}
	ex.transport = joined.transport
	defer f.guests.leave(dest.id, ex)
	defer f.countCommand(&dest, r.Header)()
	defer ex.finish()
	reverse := f.reverse
	reverse.Rewrite, reverse.Transport, reverse.BufferPool = ex.rewrite, ex, ex
	reverse.ModifyResponse, reverse.ErrorHandler = ex.onResponse, ex.failed
	r = r.WithContext(ctx)
	if ex.upload != nil {
		r.Body = ex.upload // ReverseProxy closes it, and closing the client's body would wait for a stalled upload
	}
	reverse.ServeHTTP(w, r)
	if ex.fail != nil && ex.uploading() && r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close") // the rest of the upload must not be parsed as a request
	}
	return ex.fail
}

// rewrite turns a client's request into the guest's.
func (ex *exchange) rewrite(pr *httputil.ProxyRequest) {
	out := pr.Out
	out.URL = guestURL(ex.dest.target, pr.In.URL)
	for name := range out.Header {
		if strings.HasPrefix(name, "X-Forwarded-") {
			delete(out.Header, name)
		}
	}
	delete(out.Header, "X-Real-Ip")
	delete(out.Header, headerTraffic)
	ex.dest.adapt(out)
	pr.SetXForwarded()
	if ex.upload != nil || !mayUpgrade(ex.dest.port, out.Header.Get("Upgrade")) {
		delete(out.Header, "Connection")
		delete(out.Header, "Upgrade")
	}
	delete(out.Header, "Http2-Settings")
	if ex.upload != nil {
		out.Body, out.GetBody = ex.upload, ex.upload.getBody
		out.Trailer = pr.In.Trailer // the server fills it in when the body has been read
	}
}

// adapt replaces the client's credentials and host name in a request with those for the guest, and adds the path prefix.
func (d *destination) adapt(r *http.Request) {
	r.URL.RawQuery = d.agentAuth.resigned(r.URL.RawQuery)
	if d.agentAuth.strip {
		delete(r.Header, headerAccess)
	}
	if d.agentAuth.token != "" {
		r.Header.Set(headerAccess, d.agentAuth.token)
	}
	r.Host = d.route.Ports.HostFor(d.port, r.Host) // servers in guests check it
	dropSessions(r.Header)
	if d.prefix != "" {
		r.Header.Set("X-Forwarded-Prefix", d.prefix)
	}
}

// guestURL returns the URL for t's guest. The path and query are passed unchanged.
func guestURL(t target, in *url.URL) *url.URL {
	u := &url.URL{Scheme: "http", Host: guestAddr(t), RawPath: t.path, RawQuery: in.RawQuery, ForceQuery: in.ForceQuery}
	path, err := url.PathUnescape(t.path)
	if err != nil { // cannot happen: the server has parsed it
		path = t.path
	}
	u.Path = path
	return u
}

// mayUpgrade reports whether a connection may switch protocols, after which the proxy no longer sees individual requests. That is never
// allowed for the agent, which has internal routes, or for HTTP/2, which must be negotiated at the start of a connection.
func mayUpgrade(port uint16, protocol string) bool {
	p := strings.ToLower(protocol)
	return port != GuestAgentPort && !strings.Contains(p, "h2c") && !strings.Contains(p, "http/")
}

// onResponse processes the response headers before the client receives them.
func (ex *exchange) onResponse(res *http.Response) error {
	if res.StatusCode == http.StatusUnauthorized && ex.dest.tokenless {
		ex.fail = tokenMissing(ex.dest.target)
		return errTokenMissing
	}
	m := ex.forwarder.metrics
	ex.outcome.status = res.StatusCode
	ex.dest.filterHeader(res.Header)
	if res.StatusCode == http.StatusSwitchingProtocols {
		if rw, ok := res.Body.(io.ReadWriteCloser); ok {
			res.Body = &duplex{ReadWriteCloser: rw, metrics: m}
		}
		ex.setUpgraded()
		return nil
	}
	if ex.dest.isolated {
		res.Header.Add("Content-Security-Policy", opaqueOrigin)
	}
	if ex.dest.prefix != "" {
		prefixLocation(res.Header, ex.dest.prefix, ex.client.Host)
	}
	if ex.uploading() && ex.client.ProtoMajor == 1 {
		res.Header.Set("Connection", "close") // as above, and the upload may never finish
	}
	ex.stream = res.ContentLength < 0
	untilEOF := ex.stream && ex.command == nil && len(res.TransferEncoding) == 0
	ctx := context.WithoutCancel(res.Request.Context())
	res.Body = &download{
		ReadCloser: res.Body, metrics: m, untilEOF: untilEOF, ended: func() bool { return ex.forwarder.hasEnded(ctx, ex.dest) },
		complete: func() { ex.dest.filterHeader(res.Trailer) },
	}
	return nil
}

// prefixLocation adds the sandbox's path prefix to a redirect within the guest, unless the guest already did.
func prefixLocation(h http.Header, prefix, host string) {
	location := h.Get("Location")
	if prefixed := withPrefix(location, prefix, host); prefixed != location {
		h.Set("Location", prefixed)
	}
}

func withPrefix(location, prefix, host string) string {
	u, err := url.Parse(location)
	if err != nil || !strings.HasPrefix(u.Path, "/") || (u.Host != "" && !strings.EqualFold(u.Host, host)) {
		return location
	}
	if u.Path == prefix || strings.HasPrefix(u.Path, prefix+"/") {
		return location
	}
	if u.RawPath != "" {
		u.RawPath = prefix + u.RawPath
	}
	u.Path = prefix + u.Path
	return u.String()
}

// failed is called if the guest sent no response. It records the failure that forward returns.
func (ex *exchange) failed(_ http.ResponseWriter, r *http.Request, err error) {
	if ex.fail == nil {
		ex.fail = ex.forwarder.diagnose(context.WithoutCancel(r.Context()), ex.dest, ex.failedAttempt(r.Context(), err))
	}
}

// failedAttempt describes why an attempt got no response.
type failedAttempt struct {
	err        error
	cut        error // why the request was aborted, if it was
	broken     error // how the guest's connection broke, if it did
	clientLeft bool
}

// diagnose returns the failure that explains why a guest sent no response.
func (f *forwarder) diagnose(ctx context.Context, dest destination, u failedAttempt) *failure {
	t, err := dest.target, u.err
	var dial *dialError
	switch {
	case errors.Is(u.cut, errShutdown):
		return shuttingDown(t, err)
	case errors.Is(u.cut, errRevoked):
		return tokenRevoked(t)
	case t.isFollowUp() && !u.clientLeft:
		return unreachable(t, err) // the route decides on the next one
	case errors.Is(u.cut, errSandboxEnded):
		return f.sandboxEnded(ctx, dest, u)
	case errors.As(err, &dial) && (errors.Is(err, errdefs.ErrNotFound) || errors.Is(err, errdefs.ErrConflict)):
		return f.nodeLacks(ctx, dest, err)
	case errors.As(err, &dial):
		return dialFailure(t, dial)
	case u.clientLeft:
		return clientGone(t, err)
	case errors.Is(err, errSandboxEnded), errors.Is(u.broken, errSandboxEnded), f.hasEnded(ctx, dest):
		return f.sandboxEnded(ctx, dest, u)
	case t.port == GuestAgentPort: // the SDKs would take a 502 for the sandbox's end
		return interrupted(t, "the connection to the sandbox was closed", err)
	}
	return &failure{
		status: http.StatusBadGateway, cause: causeGuest, id: t.id, port: t.port, title: "No Response",
		message: "The server inside the sandbox closed the connection before it responded, or its response is not valid HTTP", err: err,
	}
}

// dialFailure returns the failure for a dial error.
func dialFailure(t target, err error) *failure {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return &failure{
			status: http.StatusGatewayTimeout, cause: causeTimeout, id: t.id, port: t.port,
			message: "The sandbox did not accept the connection in time", err: err,
		}
	case errors.Is(err, syscall.ECONNREFUSED):
		return portClosed(t, err)
	case errors.Is(err, errNoTLS):
		return &failure{
			status: http.StatusBadGateway, cause: causeGuest, id: t.id, port: t.port, title: "No Response",
			message: "The port is one of the sandbox's httpsPorts, but the server on it does not use TLS", err: err,
		}
	}
	return unreachable(t, err)
}

// nodeLacks returns the failure for a stale route: the sandbox has left the node, or is being paused or resumed there.
func (f *forwarder) nodeLacks(ctx context.Context, dest destination, err error) *failure {
	if f.waits.sync != nil { // the server knows of a move before the node does
		brief, cancel := context.WithTimeout(ctx, routeLookupTimeout)
		f.waits.sync(brief)
		cancel()
	}
	route, ok := f.awaitStop(ctx, dest)
	switch {
	case !ok && route.Node != dest.route.Node:
		return unreachable(dest.target, err)
	case !ok && errors.Is(err, errdefs.ErrConflict):
		route.State, route.Cause = types.StatePausing, "" // or it is already running again, and the next request succeeds
	case !ok:
		return notFound(dest.target, err)
	}
	fail := notServing(dest.target, route)
	fail.err = err
	return fail
}

// sandboxEnded returns the failure for a request whose sandbox stopped while it was in flight.
func (f *forwarder) sandboxEnded(ctx context.Context, dest destination, u failedAttempt) *failure {
	route := f.finalRoute(ctx, dest, u.cut)
	fail := &failure{
		status: http.StatusBadGateway, cause: causeEnded, id: dest.id, port: dest.port, title: "Sandbox Ended",
		message: notFoundSince("it ended while the request was open", route.Reason), err: u.err,
	}
	switch route.Outlook() {
	case types.OutlookRunning:
		if route.Node != dest.route.Node {
			return interrupted(dest.target, "the sandbox has moved to another node", u.err)
		}
		return interrupted(dest.target, "the connection to the sandbox was closed", u.err)
	case types.OutlookInterrupted, types.OutlookUnreachable:
		return interrupted(dest.target, withReason("the sandbox is "+route.Condition(), route.Reason), u.err)
	case types.OutlookChanging, types.OutlookPaused:
		if route.State == types.StateMigrating {
			return interrupted(dest.target, "the sandbox is moving to another node", u.err)
		}
		fail.title, fail.message = "Sandbox Paused", notFoundSince("it was paused while the request was open", "")
	case types.OutlookEnded:
	}
	return fail
}

// finalRoute returns the route that explains the end of a request. cut is why the request was aborted, or nil.
func (f *forwarder) finalRoute(ctx context.Context, dest destination, cut error) types.Route {
	route, stopped := f.awaitStop(ctx, dest)
	if !stopped && errors.Is(cut, errNodeDown) {
		return lostWithNode()
	}
	return route
}

// lostWithNode returns the route that the sandboxes of a down node will get.
func lostWithNode() types.Route {
	return types.Route{State: types.StateLost, Cause: types.CauseNodeDown, Reason: nodeDownReason}
}

// awaitStop waits briefly for a route that shows why the sandbox no longer runs. If none arrives, it returns the last one and false.
func (f *forwarder) awaitStop(ctx context.Context, dest destination) (types.Route, bool) {
	ctx, cancel := context.WithTimeout(ctx, stopReasonWait)
	defer cancel()
	last := dest.route
	route, err := f.router.Route(ctx, dest.id)
	for err == nil && route.State == types.StateRunning {
		last = route
		route, err = f.router.Await(ctx, dest.id, route)
	}
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return types.Route{State: types.StateDeleted}, true
	case err != nil:
		return last, false
	}
	return route, true
}

// hasEnded reports whether a sandbox no longer runs on the node that got the request.
func (f *forwarder) hasEnded(ctx context.Context, dest destination) bool {
	ctx, cancel := context.WithTimeout(ctx, routeLookupTimeout)
	defer cancel()
	route, err := f.router.Route(ctx, dest.id)
	if err != nil {
		return errors.Is(err, errdefs.ErrNotFound)
	}
	return route.State != types.StateRunning || route.Node != dest.route.Node
}
