package routetable

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

// server is the subset of the generated proxy.v1 client that the table uses.
type server interface {
	Watch(ctx context.Context, req *proxyv1.WatchRequest) (*connect.ServerStreamForClient[proxyv1.WatchResponse], error)
	Position(ctx context.Context, req *proxyv1.PositionRequest) (*proxyv1.PositionResponse, error)
	Lookup(ctx context.Context, req *proxyv1.LookupRequest) (*proxyv1.LookupResponse, error)
	Wake(ctx context.Context, req *proxyv1.WakeRequest) (*proxyv1.WakeResponse, error)
	Sign(ctx context.Context, req *proxyv1.SignRequest) (*proxyv1.SignResponse, error)
	CheckHolders(ctx context.Context, req *proxyv1.CheckHoldersRequest) (*proxyv1.CheckHoldersResponse, error)
	ListHolders(ctx context.Context, req *proxyv1.ListHoldersRequest) (*proxyv1.ListHoldersResponse, error)
	Report(ctx context.Context, req *proxyv1.ReportRequest) (*proxyv1.ReportResponse, error)
}

// traffic is the proxy that uses the table. None of its methods may block.
type traffic interface {
	// Changed is called for each changed route, including those of stopped and deleted sandboxes.
	Changed(r types.Route)
	// NodeDown is called for each node that becomes unreachable.
	NodeDown(id types.NodeID)
	// Activities returns every sandbox used after since, or all tracked ones for the zero time. Activity up to since may then be discarded.
	Activities(since time.Time) []types.Activity
}

// Config configures a Table.
type Config struct {
	// Server is the proxy.v1 client over the link to a server. While no server is reachable, its calls should fail immediately with
	// ErrUnavailable or the equivalent Connect code.
	Server server
	// Logger may be nil to disable logging.
	Logger *slog.Logger
	// Registerer may be nil to disable metrics.
	Registerer prometheus.Registerer
	// LookupsPerSecond limits the server queries for unknown IDs, which any client can invent; 0 means 100.
	LookupsPerSecond int
	// CallTimeout is the timeout of each Sync, Lookup, Sign, ListHolders and Report; 0 means 5 s.
	CallTimeout time.Duration
	// ReportEvery is the interval between activity reports; 0 means 2 s. The server may request a shorter one.
	ReportEvery time.Duration
	// Self describes the proxy for the server's list of proxies. If it is nil, the proxy is unlisted.
	Self func() Self
	// Listeners returns the daemon's ports, as ADDRESS:PORT. It may be nil.
	Listeners func() []string
}

// Self is a proxy's description of itself.
type Self struct {
	Version string
	// Address is the URL by which clients reach it.
	Address string
	Started time.Time
	// Connections is the number of open client connections, and Requests that of open requests.
	Connections, Requests int
}

func (cfg Config) withDefaults() Config {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.LookupsPerSecond <= 0 {
		cfg.LookupsPerSecond = 100
	}
	if cfg.CallTimeout <= 0 {
		cfg.CallTimeout = 5 * time.Second
	}
	if cfg.ReportEvery <= 0 {
		cfg.ReportEvery = 2 * time.Second
	}
	return cfg
}

// Table maps sandboxes to nodes, and nodes to addresses.
type Table struct {
	server  server
	cfg     Config
	log     *slog.Logger
	metrics *metrics
	lookups *rate.Limiter
	// holders is nil until a server has sent the list.
	holders atomic.Pointer[holderList]
	// syncs has the one catchUp in flight.
	syncs flight.Group[struct{}, time.Time]

	mu     sync.RWMutex
	routes map[types.SandboxID]types.Route
	nodes  map[types.NodeID]types.NodeRoute
	// retained are sandboxes that were missing from a snapshot because their node had not reported to the server yet.
	retained map[types.SandboxID]struct{}
	// unconfirmed are sandboxes that are known only from a Lookup or a Wake, which can be newer than the next snapshot.
	unconfirmed map[types.SandboxID]struct{}
	// name and version are what the next Watch resumes from.
	name    string
	version int64
	synced  bool
	// advanced is closed and replaced each time the watch has applied a complete update.
	advanced chan struct{}
	// staleSince is when the table lost contact with the servers; zero while it is in sync.
	staleSince time.Time
	waiting    map[types.SandboxID]*waiters
	pending    map[types.SandboxID]*pendingLookup
	// leaving passes the reporter a channel for the result of the final report. prompt triggers an immediate report.
	leaving chan chan<- error
	prompt  chan struct{}
}

// New returns an empty Table; Run fills it. Errors: ErrInvalid.
func New(cfg Config) (*Table, error) {
	if cfg.Server == nil {
		return nil, errdefs.Invalidf("routes: a server is required")
	}
	cfg = cfg.withDefaults()
	t := &Table{
		server: cfg.Server, cfg: cfg, log: cfg.Logger,
		lookups: rate.NewLimiter(rate.Limit(cfg.LookupsPerSecond), cfg.LookupsPerSecond),
		routes:  make(map[types.SandboxID]types.Route), nodes: make(map[types.NodeID]types.NodeRoute),
		retained: make(map[types.SandboxID]struct{}), unconfirmed: make(map[types.SandboxID]struct{}),
		staleSince: time.Now(), advanced: make(chan struct{}),
		waiting: make(map[types.SandboxID]*waiters), pending: make(map[types.SandboxID]*pendingLookup),
		leaving: make(chan chan<- error), prompt: make(chan struct{}, 1),
	}
	var err error
	t.metrics, err = newMetrics(cfg.Registerer, t)
	return t, err
}

// Run watches the server and reports activity until ctx is canceled. It retries all failures, and returns nil once its goroutines have
// exited.
func (t *Table) Run(ctx context.Context, tr traffic) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { t.follow(ctx, tr); return nil })
	g.Go(func() error { t.report(ctx, tr); return nil })
	g.Go(func() error { t.followHolders(ctx); return nil })
	return g.Wait()
}

// Leave notifies the server that the proxy accepts no new requests, and returns once it is deregistered. Activity reports continue until
// Run returns. Errors: ErrUnavailable if no server is reachable, and the context's.
func (t *Table) Leave(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case t.leaving <- result:
	case <-ctx.Done():
		return fmt.Errorf("deregister proxy: %w", ctx.Err())
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("deregister proxy: %w", ctx.Err())
	}
}

// Ready reports whether the table has been fully synced at least once.
func (t *Table) Ready() bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.synced
}

// StaleSince returns when the table lost contact with the servers, or the zero time while it is in sync.
func (t *Table) StaleSince() time.Time {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.staleSince
}

// Node returns the route to a node, or false if the node is unknown.
func (t *Table) Node(id types.NodeID) (types.NodeRoute, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	n, ok := t.nodes[id]
	return n, ok
}
