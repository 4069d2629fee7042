package daemon

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/standalone"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/api/authhook"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
)

// apiConnections limits concurrent API connections, so that unauthenticated clients cannot exhaust the process's file descriptors.
const apiConnections = 8192

// monitoringConnections does the same for metrics and probes.
const monitoringConnections = 1024

// buildEndpoints opens every listener and attaches its handler. A member serves the API only on its Unix socket.
func (rs *roles) buildEndpoints(ctx context.Context) error {
	met, err := rs.security(ctx)
	if err != nil {
		return err
	}
	traffic := http.NotFoundHandler()
	if rs.proxy != nil {
		traffic = telemetry.Traced(rs.proxy.handler, func(r *http.Request) string { return "proxy " + r.Method })
	}
	if rs.Roles.Server {
		handler, err := rs.openAPI(ctx, met)
		if err != nil {
			return err
		}
		traffic = apiByName(proxyDomain(rs.cfg), handler, traffic)
	}
	if rs.proxy != nil {
		if err := rs.openProxy(ctx, traffic, met); err != nil {
			return err
		}
	}
	if !rs.Roles.Server {
		rs.admin = http.HandlerFunc(rs.serveStatus)
		if rs.node != nil {
			rs.admin, rs.traffic = asAdmin(rs.node.localAPI), http.HandlerFunc(rs.node.localAPI.ServeTraffic)
		}
	}
	if err := rs.openMonitoring(ctx); err != nil {
		return err
	}
	return rs.openSockets(ctx)
}

// openSockets opens the Unix sockets, which are the last listeners.
func (rs *roles) openSockets(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.Handle("/", rs.listeners.handover.Gate("socket", rs.socketHandler(), isTraffic))
	mux.HandleFunc("POST "+upgrade.ReloadPath, func(w http.ResponseWriter, r *http.Request) { rs.serveReload(w, r, rs) })
	for path, h := range map[string]http.Handler{datadir.SocketPath(rs.cfg.DataDir): mux, handover.SocketPath(rs.cfg.DataDir): rs.listeners.handover} {
		l, err := rs.listeners.handover.ListenLasting(ctx, path, datadir.Listen)
		if err != nil {
			return err
		}
		rs.listeners.addLasting(newEndpoint(filepath.Base(path), l, h))
	}
	rs.listeners.handover.CloseUnused()
	return nil
}

// openMonitoring opens debug-addr and metrics-addr.
func (rs *roles) openMonitoring(ctx context.Context) error {
	metrics := http.NewServeMux()
	metrics.Handle("GET /metrics", telemetry.MetricsHandler(prometheus.GathererFunc(rs.gather)))
	for _, e := range []struct {
		setting, addr string
		handler       http.Handler
	}{{"debug-addr", rs.cfg.DebugAddr, telemetry.DebugHandler(prometheus.GathererFunc(rs.gather))}, {"metrics-addr", rs.cfg.MetricsAddr, metrics}} {
		if e.addr == "" {
			continue
		}
		l, err := rs.listeners.listen(ctx, e.setting, e.addr)
		if err != nil {
			return err
		}
		rs.listeners.add(newEndpoint(e.setting, socket.Limit(l, monitoringConnections), rs.withHealth(e.handler)))
	}
	return nil
}

// openAPI opens the listeners for the API and the SSH gateway, sets the API of the Unix socket, and returns the API for other clients.
func (rs *roles) openAPI(ctx context.Context, met security) (handler http.Handler, err error) {
	l, err := rs.listeners.listenPublic(ctx, "api-addr", rs.cfg.APIAddr)
	if err != nil {
		return nil, err
	}
	l = socket.Limit(l, apiConnections, rs.cfg.TrustedRanges()...)
	if rs.server != nil {
		handler = rs.server.apiHandler(telemetry.MetricsHandler(rs.metrics))
		rs.admin = asAdmin(handler)
		handler = rs.listeners.handover.Gate("api", handler, nil)
		f := newDrainingEndpoint("api-addr", l, met, handler)
		f.drainer = nil // at a shutdown, its clients have no other server to move to
		f.server.RegisterOnShutdown(rs.server.endStreams)
		rs.listeners.addLasting(f)
	} else { // a leader ends its streams when it steps down
		handler, rs.admin = rs.listeners.handover.Gate("api", rs.group.apiHandler(), nil), rs.group.rootHandler()
		rs.traffic = rs.group.orStandalone(rs.traffic, func(n *standalone.Node) http.HandlerFunc { return n.ServeTraffic })
		rs.listeners.addLasting(newDrainingEndpoint("api-addr", l, met, handler))
	}
	return handler, rs.openSSHGateway(ctx)
}

// endStreams ends the responses that would delay a shutdown or a step-down, such as those to open console pages.
func (s *serverRole) endStreams() {
	s.Watch.End()
	s.Cluster.Queue.Close()
	s.logs.stop()
}

// gather returns the metrics of the process and, on a leader, of its term.
func (rs *roles) gather() ([]*dto.MetricFamily, error) {
	all := prometheus.Gatherers{rs.metrics}
	if s := rs.leading.Load(); s != nil && rs.group != nil {
		all = append(all, s.metrics)
	}
	return all.Gather()
}

// openProxy opens the listener for sandbox traffic, which uses the proxy's own HTTP server. rest handles the requests that it passes to
// net/http.
func (rs *roles) openProxy(ctx context.Context, rest http.Handler, met security) error {
	l, err := rs.listeners.listenPublic(ctx, "proxy-addr", rs.cfg.ProxyAddr)
	if err != nil {
		return err
	}
	opt := proxy.ServeOptions{TLS: met.tls, Plain: met.plain, Handler: rest}
	if rs.Roles.Server {
		opt.Foreign = apiHost(proxyDomain(rs.cfg))
	}
	rs.listeners.addLasting(&endpoint{name: "proxy-addr", listener: l, serve: func(ctx context.Context, grace time.Duration) error {
		opt.Grace = grace
		return rs.proxy.handler.Serve(ctx, l, opt)
	}})
	return nil
}

// socketHandler serves the Unix socket. Any client that can open the socket is an admin.
func (rs *roles) socketHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", rs.withHealth(rs.admin))
	mux.HandleFunc("GET "+client.LocalHostPath, rs.serveHostInfo)
	if rs.node != nil {
		mux.HandleFunc("GET "+client.LocalShutdownPath, rs.serveForecast)
		mux.HandleFunc("POST "+client.LocalShutdownPath, rs.serveSave)
	}
	mux.HandleFunc("POST "+client.LocalTargetsPath, rs.pool.ServeTargets)
	mux.Handle("GET "+upgrade.Path, upgrades{rs}.newAgent())
	upgrade.HandleDeferStop(mux, rs.commandsDeadline.Store)
	if rs.group == nil { // otherwise the leader serves them
		rs.handleRootRoutes(mux, rs.server)
	}
	if rs.Roles.Server {
		mux.HandleFunc("GET "+client.LocalEnvironmentPath, rs.serveEnvironment)
	} else {
		rs.running().Handle(mux)
	}
	if rs.server == nil {
		mux.Handle("GET /metrics", telemetry.MetricsHandler(prometheus.GathererFunc(rs.gather)))
	}
	if rs.traffic != nil {
		mux.Handle("/sandbox/", rs.traffic)
	}
	return mux
}

// handleRootRoutes adds the routes that only root may use. The API's listeners must never have them. s is nil on a member.
func (rs *roles) handleRootRoutes(mux *http.ServeMux, s *serverRole) {
	mux.HandleFunc("POST "+client.LocalLaunchTokenPath, rs.serveTokenRotation)
	if s != nil {
		upgrades{rs}.relay(s).Handle(mux)
		join.HandleApproval(mux, s.Servers, s.files.audit.Add)
	}
}

// asAdmin gives every request admin permissions.
func asAdmin(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(api.WithLocalAdmin(r.Context())))
	})
}

// apiByName routes requests for api.<domain> on the proxy's address to the API, so that one address serves both. Clients that know only the
// domain use that name. It cannot collide with a sandbox's hostname, which starts with a port.
func apiByName(domain string, apiHandler, traffic http.Handler) http.Handler {
	isAPI := apiHost(domain)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isAPI(r.Host) {
			apiHandler.ServeHTTP(w, r)
			return
		}
		traffic.ServeHTTP(w, r)
	})
}

// apiHost returns a function that matches the API's hostname in a Host header. Without a domain, it matches nothing.
func apiHost(domain string) func(host string) bool {
	if domain == "" {
		return func(string) bool { return false }
	}
	const label = "api."
	name := label + socket.Hostname(domain)
	return func(host string) bool { // called for each request
		return len(host) >= len(name) && strings.EqualFold(host[:len(label)], label) && strings.EqualFold(strings.TrimSuffix(socket.Hostname(host), "."), name)
	}
}

// apiHandler returns the API handler. It also serves the metrics page, with the same authentication.
func (s *serverRole) apiHandler(metricsPage http.Handler) http.Handler {
	rs := s.host
	cfg := api.Config{
		Server: s.Server, Auth: apikeys.Keyring{Store: s.store}, Log: rs.log, Metrics: s.metrics, Domain: rs.cfg.Domain,
		MetricsPage: metricsPage, Ready: rs.isReady, Audit: s.files.audit, TrustedProxies: rs.cfg.TrustedRanges(),
	}
	if rs.cfg.AuthCallbackURL != "" {
		cfg.Callback = authhook.New(rs.cfg.AuthCallbackURL)
	}
	return telemetry.Traced(api.New(cfg), func(r *http.Request) string { return "api " + r.Method })
}

// withReachableURLs returns a copy of the settings in which this host's address replaces wildcard addresses in the public URLs.
func withReachableURLs(cfg *config.Config) *config.Config {
	out := *cfg
	for _, at := range []*string{&out.PublicAPIURL, &out.PublicProxyURL} {
		u, err := url.Parse(*at)
		if err != nil || u.Port() == "" {
			continue
		}
		if ip := net.ParseIP(u.Hostname()); u.Hostname() == "" || ip != nil && ip.IsUnspecified() {
			u.Host = net.JoinHostPort(socket.OwnAddress(socket.DefaultRouteProbe), u.Port())
			*at = u.String()
		}
	}
	return &out
}

// publicHosts returns the hostnames at which clients reach the proxy itself.
func publicHosts(cfg *config.Config) []string {
	u, err := url.Parse(cfg.PublicProxyURL)
	if err != nil {
		return nil
	}
	return []string{u.Hostname()}
}

// fallbackResolvers returns the DNS servers for sandboxes on a host that lists none that they can reach.
func fallbackResolvers() []netip.Addr {
	return []netip.Addr{netip.AddrFrom4([4]byte{1, 1, 1, 1}), netip.AddrFrom4([4]byte{8, 8, 8, 8})}
}

// resolvers returns the DNS servers for sandboxes.
func resolvers(cfg *config.Config) []netip.Addr {
	if set := cfg.ResolverAddrs(); len(set) > 0 {
		return set
	}
	return guestnet.Resolvers(fallbackResolvers())
}
