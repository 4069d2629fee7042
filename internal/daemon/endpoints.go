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
func (d *daemon) buildEndpoints(ctx context.Context) error {
	met, err := d.security(ctx)
	if err != nil {
		return err
	}
	traffic := http.NotFoundHandler()
	if d.proxy != nil {
		traffic = telemetry.Traced(d.proxy.handler, func(r *http.Request) string { return "proxy " + r.Method })
	}
	if d.roles.Server {
		handler, err := d.openAPI(ctx, met)
		if err != nil {
			return err
		}
		traffic = apiByName(proxyDomain(d.cfg), handler, traffic)
	}
	if d.proxy != nil {
		if err := d.openProxy(ctx, traffic, met); err != nil {
			return err
		}
	}
	if !d.roles.Server {
		d.admin = http.HandlerFunc(d.serveStatus)
		if d.node != nil {
			d.admin, d.traffic = asAdmin(d.node.localAPI), http.HandlerFunc(d.node.localAPI.ServeTraffic)
		}
	}
	if err := d.openMonitoring(ctx); err != nil {
		return err
	}
	return d.openSockets(ctx)
}

// openSockets opens the Unix sockets, which are the last listeners.
func (d *daemon) openSockets(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.Handle("/", d.handover.Gate("socket", d.socketHandler(), isTraffic))
	mux.HandleFunc("POST "+upgrade.ReloadPath, d.serveReload)
	for path, h := range map[string]http.Handler{datadir.SocketPath(d.cfg.DataDir): mux, handover.SocketPath(d.cfg.DataDir): d.handover} {
		l, err := d.handover.ListenLasting(ctx, path, datadir.Listen)
		if err != nil {
			return err
		}
		d.addLasting(newEndpoint(filepath.Base(path), l, h))
	}
	d.handover.CloseUnused()
	return nil
}

// openMonitoring opens debug-addr and metrics-addr.
func (d *daemon) openMonitoring(ctx context.Context) error {
	metrics := http.NewServeMux()
	metrics.Handle("GET /metrics", telemetry.MetricsHandler(prometheus.GathererFunc(d.gather)))
	for _, e := range []struct {
		setting, addr string
		handler       http.Handler
	}{{"debug-addr", d.cfg.DebugAddr, telemetry.DebugHandler(prometheus.GathererFunc(d.gather))}, {"metrics-addr", d.cfg.MetricsAddr, metrics}} {
		if e.addr == "" {
			continue
		}
		l, err := d.listen(ctx, e.setting, e.addr)
		if err != nil {
			return err
		}
		d.addEndpoint(newEndpoint(e.setting, socket.Limit(l, monitoringConnections), d.withHealth(e.handler)))
	}
	return nil
}

// openAPI opens the listeners for the API and the SSH gateway, sets the API of the Unix socket, and returns the API for other clients.
func (d *daemon) openAPI(ctx context.Context, met security) (handler http.Handler, err error) {
	l, err := d.listenPublic(ctx, "api-addr", d.cfg.APIAddr)
	if err != nil {
		return nil, err
	}
	l = socket.Limit(l, apiConnections, d.cfg.TrustedRanges()...)
	if d.server != nil {
		handler = d.server.apiHandler(telemetry.MetricsHandler(d.metrics))
		d.admin = asAdmin(handler)
		handler = d.handover.Gate("api", handler, nil)
		f := newDrainingEndpoint("api-addr", l, met, handler)
		f.drainer = nil // at a shutdown, its clients have no other server to move to
		f.server.RegisterOnShutdown(d.server.endStreams)
		d.addLasting(f)
	} else { // a leader ends its streams when it steps down
		handler, d.admin = d.handover.Gate("api", d.group.apiHandler(), nil), d.group.rootHandler()
		d.traffic = d.group.orStandalone(d.traffic, func(n *standalone.Node) http.HandlerFunc { return n.ServeTraffic })
		d.addLasting(newDrainingEndpoint("api-addr", l, met, handler))
	}
	return handler, d.openSSHGateway(ctx)
}

// endStreams ends the responses that would delay a shutdown or a step-down, such as those to open console pages.
func (s *serverRole) endStreams() {
	s.Watch.End()
	s.Cluster.Queue.Close()
	s.logs.stop()
}

// gather returns the metrics of the process and, on a leader, of its term.
func (d *daemon) gather() ([]*dto.MetricFamily, error) {
	all := prometheus.Gatherers{d.metrics}
	if s := d.leading.Load(); s != nil && d.group != nil {
		all = append(all, s.metrics)
	}
	return all.Gather()
}

// openProxy opens the listener for sandbox traffic, which uses the proxy's own HTTP server. rest handles the requests that it passes to
// net/http.
func (d *daemon) openProxy(ctx context.Context, rest http.Handler, met security) error {
	l, err := d.listenPublic(ctx, "proxy-addr", d.cfg.ProxyAddr)
	if err != nil {
		return err
	}
	opt := proxy.ServeOptions{TLS: met.tls, Plain: met.plain, Handler: rest}
	if d.roles.Server {
		opt.Foreign = apiHost(proxyDomain(d.cfg))
	}
	d.addLasting(&endpoint{name: "proxy-addr", listener: l, serve: func(ctx context.Context, grace time.Duration) error {
		opt.Grace = grace
		return d.proxy.handler.Serve(ctx, l, opt)
	}})
	return nil
}

// socketHandler serves the Unix socket. Any client that can open the socket is an admin.
func (d *daemon) socketHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", d.withHealth(d.admin))
	mux.HandleFunc("GET "+client.LocalHostPath, d.serveHostInfo)
	if d.node != nil {
		mux.HandleFunc("GET "+client.LocalShutdownPath, d.serveForecast)
		mux.HandleFunc("POST "+client.LocalShutdownPath, d.serveSave)
	}
	mux.HandleFunc("POST "+client.LocalTargetsPath, d.pool.ServeTargets)
	mux.Handle("GET "+upgrade.Path, upgrades{d}.newAgent())
	upgrade.HandleDeferStop(mux, d.commandsDeadline.Store)
	if d.group == nil { // otherwise the leader serves them
		d.handleRootRoutes(mux, d.server)
	}
	if d.roles.Server {
		mux.HandleFunc("GET "+client.LocalEnvironmentPath, d.serveEnvironment)
	} else {
		d.running().Handle(mux)
	}
	if d.server == nil {
		mux.Handle("GET /metrics", telemetry.MetricsHandler(prometheus.GathererFunc(d.gather)))
	}
	if d.traffic != nil {
		mux.Handle("/sandbox/", d.traffic)
	}
	return mux
}

// handleRootRoutes adds the routes that only root may use. The API's listeners must never have them. s is nil on a member.
func (d *daemon) handleRootRoutes(mux *http.ServeMux, s *serverRole) {
	mux.HandleFunc("POST "+client.LocalLaunchTokenPath, d.serveTokenRotation)
	if s != nil {
		upgrades{d}.relay(s).Handle(mux)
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
	d := s.host
	cfg := api.Config{
		Server: s.Server, Auth: apikeys.Keyring{Store: s.store}, Log: d.log, Metrics: s.metrics, Domain: d.cfg.Domain,
		MetricsPage: metricsPage, Ready: d.isReady, Audit: s.files.audit, TrustedProxies: d.cfg.TrustedRanges(),
	}
	if d.cfg.AuthCallbackURL != "" {
		cfg.Callback = authhook.New(d.cfg.AuthCallbackURL)
	}
	return telemetry.Traced(api.New(cfg), func(r *http.Request) string { return "api " + r.Method })
}

func (d *daemon) addEndpoint(f *endpoint) {
	d.endpoints = append(d.endpoints, f)
	d.closers = append(d.closers, func() error {
		if !f.lasts || d.leaving.Load() == nil {
			_ = f.listener.Close() // already closed if it was served
		}
		return nil
	})
}

func (d *daemon) addLasting(f *endpoint) {
	f.lasts = true
	d.addEndpoint(f)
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
