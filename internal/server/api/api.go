package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/compat"
	"github.com/cloister-dev/cloister/internal/server/api/e2b"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	v1 "github.com/cloister-dev/cloister/internal/server/api/v1"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/console"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Config configures the API handler. Server, Auth and Log are required.
type Config struct {
	Server *server.Server
	Auth   authenticator
	Log    *slog.Logger
	// Metrics registers the request and project metrics. It may be nil.
	Metrics prometheus.Registerer
	// Domain is the suffix of sandbox host names, with the port if it is not the default. If it is empty, clients use the domain that they
	// were configured with.
	Domain string
	// MetricsPage serves GET /metrics to authorized callers. If it is nil, the route does not exist.
	MetricsPage http.Handler
	// Ready backs GET /readyz. If it is nil, the server is always ready.
	Ready func() bool
	// Callback is the external authorization hook for writes. It may be nil.
	Callback authorizer
	// Audit records writes and denied requests. It may be nil.
	Audit *audit.Log
	// TrustedProxies may report the client's address in X-Forwarded-For.
	TrustedProxies socket.TrustedProxies
}

// edge is the http.Handler of the API.
type edge struct {
	auth    authenticator
	log     *slog.Logger
	metrics *metrics
	audit   *audit.Log
	hook    authorizer
	trusted socket.TrustedProxies
	tickets *tickets
	streams *openStreams
	mux     *http.ServeMux
	routes  map[string]*route // by pattern
	server  *server.Server
	// e2bRoots has the first path segments of the E2B API. An unknown route below one of them gets 501 instead of 404.
	e2bRoots map[string]bool
}

// New returns the API handler. It panics if the metrics are already registered or a route has no permission.
func New(cfg Config) http.Handler {
	e := &edge{
		auth: cfg.Auth, log: cfg.Log, metrics: newMetrics(cfg.Metrics), audit: cfg.Audit, hook: cfg.Callback, tickets: newTickets(),
		streams: newOpenStreams(), mux: http.NewServeMux(), e2bRoots: make(map[string]bool),
		server: cfg.Server, trusted: cfg.TrustedProxies,
	}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(cfg.Server.Projects.Collector())
	}
	for _, r := range e2b.Routes(cfg.Server, cfg.Domain) {
		e.e2bRoots[firstSegment(r.Path)] = true
	}
	e.register(routes(cfg))
	return e
}

// register adds routes to the mux. It panics on a route without a permission, so that no route is open by mistake.
func (e *edge) register(all []httpio.Route) {
	e.routes = make(map[string]*route, len(all))
	for _, r := range all {
		if r.Permission == 0 {
			panic("api: route " + r.Pattern() + " declares no permission")
		}
		e.routes[r.Pattern()] = &route{Route: r, action: actionOf(r.Pattern(), r.Permission)}
		e.mux.Handle(r.Pattern(), e.serve(r.Handle))
	}
}

// route is a registered route with the action that grants call it by.
type route struct {
	httpio.Route

	action rbac.Action
}

// routeOf returns the route of a pattern. For an unknown pattern it returns one that only cluster administrators may use.
func (e *edge) routeOf(pattern string) *route {
	if r, ok := e.routes[pattern]; ok {
		return r
	}
	return &route{Route: httpio.Route{Permission: rbac.AdminCluster}}
}

// routes returns all routes, in the order of the reference.
func routes(cfg Config) []httpio.Route {
	own := []httpio.Route{
		{Method: "GET", Path: "/healthz", Handle: healthz, Permission: rbac.Public, Summary: "Liveness probe."},
		{Method: "GET", Path: "/readyz", Handle: readyz(cfg.Ready), Permission: rbac.Public, Summary: "Readiness probe; 503 until the server is ready."},
		{Method: "GET", Path: "/welcome", Handle: page(welcomePage, ""), Permission: rbac.Public, Summary: "The page on which an invited user chooses a password."},
		{Method: "GET", Path: "/console", Handle: adapt(http.RedirectHandler(console.Root, http.StatusFound)), Permission: rbac.Public, Summary: "Redirect to the console."},
		{Method: "GET", Path: console.Root + "{page...}", Handle: adapt(console.Handler()), Permission: rbac.Public, Summary: "The console."},
	}
	own = slices.Concat(own, e2bLogin(cfg), discoveryRoutes(cfg.Server.Injection))
	if page := cfg.MetricsPage; page != nil {
		own = append(own, httpio.Route{Method: "GET", Path: "/metrics", Handle: adapt(page), Permission: rbac.ViewCluster, Summary: "Prometheus metrics."})
	}
	actions := make(map[string]rbac.Action) // filled in below, because it includes the routes of v1 itself
	all := slices.Concat(
		v1.Routes(cfg.Server, v1.Audit{Log: cfg.Audit, Actions: actions}), e2b.Routes(cfg.Server, cfg.Domain), compat.Routes(cfg.Server),
		httpio.Group("Probes, pages and metrics", own),
	)
	for _, r := range all {
		actions[r.Pattern()] = actionOf(r.Pattern(), r.Permission)
	}
	return all
}

// adapt adapts an http.Handler to a route handler.
func adapt(h http.Handler) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		h.ServeHTTP(w, r)
		return nil
	}
}

// healthz reports that the process is alive.
func healthz(w http.ResponseWriter, _ *http.Request) error {
	return httpio.Bytes(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ok\n"))
}

// readyz reports whether the process should receive requests.
func readyz(ready func() bool) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if ready != nil && !ready() {
			return httpio.Bytes(w, http.StatusServiceUnavailable, "text/plain; charset=utf-8", []byte("not ready\n"))
		}
		return healthz(w, r)
	}
}

// ServeHTTP implements http.Handler.
func (e *edge) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	handler, pattern := e.mux.Handler(r)
	op := e.newOperation(w, e.trusted.Resolve(r), pattern)
	defer op.end()
	if handleCORS(op.w, r) {
		return
	}
	if pattern == "" {
		e.unmatched(op, handler)
		return
	}
	e.mux.ServeHTTP(op.w, op.request)
}

// firstSegment returns the first segment of a path.
func firstSegment(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return first
}

// unmatched converts the mux's plain-text 404 or 405 to JSON, for authenticated callers only. Below E2B's paths a 404 becomes 501, because
// the SDKs take 404 to mean that the sandbox does not exist.
func (e *edge) unmatched(op *operation, handler http.Handler) {
	if err := e.authenticate(op); err != nil {
		op.fail(err)
		return
	}
	answer := httptest.NewRecorder()
	handler.ServeHTTP(answer, op.request)
	for _, name := range []string{"Allow", "Location"} {
		if v := answer.Header().Get(name); v != "" {
			op.w.Header().Set(name, v)
		}
	}
	what := "there is no operation " + op.request.Method + " " + op.request.URL.Path
	if answer.Code == http.StatusMethodNotAllowed {
		what += "; allowed methods: " + answer.Header().Get("Allow")
	}
	if answer.Code == http.StatusNotFound && e.e2bRoots[firstSegment(op.request.URL.Path)] {
		answer.Code, what = http.StatusNotImplemented, what+" in this version"
	}
	httpio.FailWith(op.w, answer.Code, what)
}

// serve wraps a route's handler with authentication and authorization.
func (e *edge) serve(handle httpio.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		op := operationOf(r)
		ctx, err := e.admit(op)
		if err != nil {
			op.fail(err)
			return
		}
		release, err := e.reserveStream(op)
		if err != nil {
			op.fail(err)
			return
		}
		defer release()
		ctx, cancel := e.whileAuthorized(ctx, op)
		defer cancel()
		switch err, cause := handle(w, r.WithContext(ctx)), context.Cause(ctx); {
		case err == nil:
		case errors.Is(cause, errRevoked):
			op.fail(errRevoked) // the handler's own error would invite a retry
		case errors.Is(cause, errdefs.ErrUnavailable), errors.Is(err, store.ErrDeposed):
			op.fail(httpio.Interrupted(r, "this server is no longer the leader"))
		case errors.Is(err, store.ErrUnconfirmed) && !httpio.Repeatable(r):
			w.Header().Set(httpio.ShouldRetryHeader, "false")
			op.fail(err)
		default:
			op.fail(err)
		}
	})
}
