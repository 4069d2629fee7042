// Package proxy forwards client traffic to sandboxes. It maps a host name, headers or a path to a sandbox, its node and a guest port.
//
// The resolver decides where a request goes. It parses the target (target.go), blocks the agent's internal routes (internalroute.go), and
// checks who may use a port or resume a sandbox (credentials.go, holder.go). Two data paths then forward the request: net/http (forward.go)
// and a fast path for HTTP/1.1 (h1server.go and the other h1 files). failure.go has the proxy's own error responses. The proxy makes no
// lifecycle decisions, stores no records, and trusts neither guests nor clients.
//
// A request waits for a sandbox that is about to run (wait.go). If the sandbox pauses or moves during a request, the request is retried
// when that is safe (retry.go, readahead.go). A command's stream continues on a new connection (command.go).
//
// Everything is safe for concurrent use. guests.mu, holders.mu, exchange.mu, pool.mu, watch.mu and transit.mu are leaf locks, and none is held during
// blocking I/O. Goroutines belong to Serve (the server's, and one per fast-path client), to http.Transport (two per open guest connection)
// or to the request that started them.
package proxy

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// GuestAgentPort is the port of the guest agent in each sandbox. It is the default for requests that specify no port.
const GuestAgentPort = types.AgentPort

// Defaults of Config.
const (
	defaultWaitTimeout           = 25 * time.Second
	defaultDialTimeout           = 10 * time.Second
	defaultDrainTimeout          = 10 * time.Second
	defaultMaxConnections        = 32768
	defaultMaxRequestsPerSandbox = 8192
)

// router finds sandboxes and resumes paused ones. The server's router and *routetable.Table implement it.
type router interface {
	// Route returns a sandbox's route. Errors: ErrNotFound, and ErrUnavailable if the route cannot be determined now.
	Route(ctx context.Context, id types.SandboxID) (types.Route, error)
	// Await returns a sandbox's route once it differs from seen. Errors: those of Route, and the context's.
	Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error)
	// Wake resumes a paused sandbox that has auto-resume enabled, and returns once it runs. Errors: ErrNotFound, ErrConflict if traffic may
	// not resume it, ErrExhausted if no node has capacity, ErrUnavailable.
	Wake(ctx context.Context, id types.SandboxID) (types.Route, error)
}

// dialer connects to ports in sandboxes.
type dialer interface {
	// DialGuest connects to a TCP port in a sandbox on a node. The node closes the connection when the sandbox stops or pauses. Errors:
	// ErrNotFound if the node does not have the sandbox, ErrConflict if it is paused or in transition, syscall.ECONNREFUSED if nothing
	// listens on the port. Any other error means that the node is unreachable.
	DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error)
}

// signatures makes the checks of credentials that need a server.
type signatures interface {
	// SandboxBySignature returns the sandbox that a signed file URL belongs to and the holder of the token, even if the URL has expired.
	// Errors: ErrNotFound if no running sandbox matches.
	SandboxBySignature(ctx context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error)
	// Revoked returns those of the holders that may no longer use their tokens.
	Revoked(ctx context.Context, holders []types.Holder) ([]types.Holder, error)
	// Listed reports whether a holder is in the last list of valid holders, and a time at or before which that list was current. It needs no
	// server and does not block.
	Listed(h types.Holder) (listed bool, at time.Time)
}

// Config configures a Proxy.
type Config struct {
	Router router
	// Sync returns once Router has the changes that the server made before the call, or cannot get them now. It is nil if Router never lags.
	Sync   func(context.Context)
	Dialer dialer
	// Signatures may be nil. File URLs without a sandbox are then rejected, no signed URL resumes a secure sandbox, and no token
	// counts as revoked.
	Signatures signatures
	// Domain is the parent domain of sandbox host names, as in <port>-<id>.<domain>. Empty accepts any domain. A port in it is ignored.
	Domain string
	// PublicHosts are the proxy's own host names. The headers E2b-Sandbox-Id and E2b-Sandbox-Port apply to them, as they do to localhost,
	// IP addresses and sandbox.<anything>.
	PublicHosts []string
	// IsolatePaths gives an opaque origin to each page whose URL does not name its sandbox in the host name.
	IsolatePaths bool
	// LoopbackDomain, if set, has the host names to which a browser on the loopback address is sent from such a URL.
	LoopbackDomain string
	// TrustedProxies may report the client's address in X-Forwarded-For.
	TrustedProxies socket.TrustedProxies
	// Logger may be nil to disable logging.
	Logger *slog.Logger
	// Registerer may be nil to disable metrics.
	Registerer prometheus.Registerer
	// WaitTimeout limits the total time that a request waits for a sandbox to start, resume or move. The response is then 503. 0 means 25
	// s.
	WaitTimeout time.Duration
	// DialTimeout is the timeout for connecting to a guest; 0 means 10 s.
	DialTimeout time.Duration
	// DrainTimeout is how long Serve lets open requests continue after its context is canceled; 0 means 10 s.
	DrainTimeout time.Duration
	// MaxConnections limits the client connections of each listener. Further ones wait to be accepted. 0 means 32768. One
	// client address can use a quarter, unless it is loopback or a trusted proxy.
	MaxConnections int
	// HTTP1 is the data path of HTTP/1.1; empty means HTTP1Fast.
	HTTP1 string
	// Ready reports whether the proxy's own GET /readyz returns 200; nil means always.
	Ready func() bool
	// Trace, if set, starts a span for a request on the fast path. field is valid only until Trace returns. The proxy calls end with the
	// response status, or with 0 if none was sent. The caller traces the net/http path itself.
	Trace func(ctx context.Context, method string, field func(name string) string) (spanned context.Context, end func(status int))
	// MaxRequestsPerSandbox limits the open requests of one sandbox. Further ones get 429. 0 means 8192.
	MaxRequestsPerSandbox int
}

// The data paths for HTTP/1.1.
const (
	// HTTP1Fast is the proxy's own implementation.
	HTTP1Fast = "fast"
	// HTTP1Standard uses net/http, which is much slower but more widely used.
	HTTP1Standard = "standard"
)

// Proxy is an http.Handler for sandbox traffic.
type Proxy struct {
	resolver  *resolver
	forwarder *forwarder
	metrics   *metrics
	logger    *slog.Logger
	trusted   socket.TrustedProxies

	drainTimeout   time.Duration
	maxConnections int
	http1          string
	trace          func(context.Context, string, func(string) string) (context.Context, func(int))
	stallTimeout   time.Duration
	connections    atomic.Int64
	dedicated      dedicatedConns
	dismissing     atomic.Bool
}

// New returns a Proxy. Run it with Serve or as the handler of an http.Server. Errors: ErrInvalid.
func New(cfg Config) (*Proxy, error) {
	if cfg.Router == nil || cfg.Dialer == nil {
		return nil, errdefs.Invalidf("proxy: a router and a dialer are required")
	}
	if cfg.HTTP1 != "" && cfg.HTTP1 != HTTP1Fast && cfg.HTTP1 != HTTP1Standard {
		return nil, errdefs.Invalidf("proxy: HTTP/1.1 data path %q: expected %s or %s", cfg.HTTP1, HTTP1Fast, HTTP1Standard)
	}
	withDefaults(&cfg)
	m, err := newMetrics(cfg.Registerer)
	if err != nil {
		return nil, err
	}
	f := newForwarder(cfg, m)
	return &Proxy{
		resolver: &resolver{
			rules: newRules(cfg.Domain, cfg.PublicHosts), router: cfg.Router, signatures: cfg.Signatures, waits: f.waits, holders: f.holders,
			ready: cfg.Ready, isolatePaths: cfg.IsolatePaths, loopbackDomain: cfg.LoopbackDomain,
		},
		forwarder:      f,
		metrics:        m,
		logger:         cfg.Logger,
		trusted:        cfg.TrustedProxies,
		drainTimeout:   cfg.DrainTimeout,
		maxConnections: cfg.MaxConnections,
		http1:          cfg.HTTP1,
		trace:          cfg.Trace,
		stallTimeout:   stallTimeout,
		dedicated:      dedicatedConns{grace: dedicatedGrace, byID: map[types.SandboxID]map[*clientConn]struct{}{}},
	}, nil
}

func withDefaults(cfg *Config) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Ready == nil {
		cfg.Ready = func() bool { return true }
	}
	cfg.WaitTimeout = orDefault(cfg.WaitTimeout, defaultWaitTimeout)
	cfg.DialTimeout = orDefault(cfg.DialTimeout, defaultDialTimeout)
	cfg.DrainTimeout = orDefault(cfg.DrainTimeout, defaultDrainTimeout)
	cfg.MaxConnections = orDefault(cfg.MaxConnections, defaultMaxConnections)
	cfg.MaxRequestsPerSandbox = orDefault(cfg.MaxRequestsPerSandbox, defaultMaxRequestsPerSandbox)
}

func orDefault[T int | time.Duration](v, otherwise T) T {
	if v <= 0 {
		return otherwise
	}
	return v
}

// Drop aborts all open requests to a sandbox and closes its connections. Call it as soon as the sandbox is known to have stopped. Without
// it, the requests fail when the node closes their connections.
func (p *Proxy) Drop(id types.SandboxID) {
	p.forwarder.guests.drop(id, errSandboxEnded)
	p.dedicated.ended(id)
}

// Changed handles a route change without blocking. It aborts the requests to a stopped sandbox. For a sandbox in transition it closes the
// idle connections, so that the node sees only active requests.
func (p *Proxy) Changed(r types.Route) {
	p.forwarder.guests.changed(r)
	if r.State.Ended() {
		p.dedicated.ended(r.ID)
	}
}

// DismissClients makes each later response ask its client to reconnect. Closing an idle connection instead could fail a request in transit.
func (p *Proxy) DismissClients() { p.dismissing.Store(true) }

// NodeDown aborts the open requests to a node that has become unreachable.
func (p *Proxy) NodeDown(id types.NodeID) { p.forwarder.guests.nodeDown(id) }

// Activities returns the activity of every sandbox used after since. The zero time selects all tracked sandboxes. An idle sandbox is
// tracked for 2 minutes, and at least until since has passed its last use.
func (p *Proxy) Activities(since time.Time) []types.Activity {
	return p.forwarder.guests.activities(since)
}

// Open returns the number of open client connections and requests.
func (p *Proxy) Open() (connections, requests int) {
	return int(p.connections.Load()), int(p.metrics.inFlight.Load())
}

// ServeHTTP forwards one request to its guest, or responds with an error.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o := p.metrics.begin()
	defer o.end() // also runs if the data path aborts the connection with a panic

	if p.dismissing.Load() {
		socket.Dismiss(w, r)
	}
	r = p.trusted.Resolve(r)
	dest, fail := p.resolver.resolve(r)
	if fail == nil {
		fail = p.forwarder.forward(w, r, dest, &o)
	}
	if fail == nil {
		return
	}
	o.status, o.failure = fail.status, fail.cause
	p.log(r.Context(), fail, r.Method, r.RemoteAddr)
	if fail.status == statusClientGone {
		panic(http.ErrAbortHandler) // an empty 200 would mislead a client that only half-closed
	}
	fail.write(w, r)
}

func (p *Proxy) log(ctx context.Context, fail *failure, method, remote string) {
	level := slog.LevelDebug
	if fail.cause == causeUnreachable {
		level = slog.LevelWarn
	}
	if !p.logger.Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("sandbox_id", string(fail.id)), slog.Int("port", int(fail.port)), slog.String("cause", string(fail.cause)),
		slog.Int("status", fail.status), slog.String("method", method), slog.String("remote_addr", remote),
	}
	if fail.err != nil {
		attrs = append(attrs, slog.Any("err", fail.err))
	}
	p.logger.LogAttrs(ctx, level, "request not forwarded", attrs...)
}
