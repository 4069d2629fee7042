package daemon

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/daemon/standalone"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	v1 "github.com/cloister-dev/cloister/internal/server/api/v1"
	"github.com/cloister-dev/cloister/internal/server/servers"
)

// standaloneAfter is how long the cluster must have had no leader before a server's Unix socket serves its own node alone.
const standaloneAfter = 10 * time.Second

// apiHandler returns the API of one of several servers. The probes and the metrics describe this server, and the leader serves the rest.
func (g *groupRole) apiHandler() http.Handler {
	rs, leader := g.host, g.elector.Handler(false)
	probes, metrics := rs.withHealth(http.NotFoundHandler()), telemetry.MetricsHandler(prometheus.GathererFunc(rs.gather))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			leader.ServeHTTP(w, r)
		case path == "/readyz" && g.elector.Leaderless() > standaloneAfter: // requests wait during a shorter election
			http.Error(w, "not ready: the servers have no leader", http.StatusServiceUnavailable)
		case path == "/readyz", path == "/healthz":
			probes.ServeHTTP(w, r)
		case path == "/metrics":
			serveIfAuthorized(w, r, leader, metrics)
		default:
			leader.ServeHTTP(w, r)
		}
	})
}

// authorized is the leader's metrics page. It only confirms that the caller may read the metrics of the server that it asked.
func authorized(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }

func serveIfAuthorized(w http.ResponseWriter, r *http.Request, leader, page http.Handler) {
	verdict := httptest.NewRecorder()
	if leader.ServeHTTP(verdict, r); verdict.Code == http.StatusNoContent {
		page.ServeHTTP(w, r)
		return
	}
	maps.Copy(w.Header(), verdict.Header())
	w.WriteHeader(verdict.Code)
	_, _ = verdict.Body.WriteTo(w) // the client may have disconnected
}

// rootHandler returns the API of the Unix socket. Without a quorum, it lists the servers from this replica, and serves this host's node alone.
func (g *groupRole) rootHandler() http.Handler {
	leader := g.elector.Handler(true)
	next := g.orStandalone(leader, func(n *standalone.Node) http.HandlerFunc { return asAdmin(n).ServeHTTP })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/servers/") { // the node's API would claim that this host is no server
			leader.ServeHTTP(w, r)
			return
		}
		if r.Method != http.MethodGet || r.URL.Path != "/v1/servers" || !g.staysLeaderless(r.Context()) {
			next.ServeHTTP(w, r)
			return
		}
		all, err := servers.Describe(r.Context(), g.peer.Local)
		if err != nil {
			httpio.Fail(w, err)
			return
		}
		_ = httpio.JSON(w, http.StatusOK, v1.ServersToWire(servers.Leaderless(all))) // the client may have disconnected
	})
}

// staysLeaderless waits for the end of an election, and reports whether the cluster has had no leader for standaloneAfter.
func (g *groupRole) staysLeaderless(ctx context.Context) bool {
	for {
		if d := g.elector.Leaderless(); d == 0 || d > standaloneAfter || !sleepUntil(ctx, time.Now().Add(tablePollInterval)) {
			return d > standaloneAfter
		}
	}
}

// orStandalone returns a handler that uses the local API of this host's node instead of h while the cluster has no quorum.
func (g *groupRole) orStandalone(h http.Handler, local func(*standalone.Node) http.HandlerFunc) http.Handler {
	node := g.host.node
	if node == nil {
		return h
	}
	if h == nil {
		h = http.NotFoundHandler()
	}
	alone := local(node.localAPI)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if g.elector.Leaderless() > standaloneAfter {
			alone(w, r)
		} else {
			h.ServeHTTP(w, r)
		}
	})
}
