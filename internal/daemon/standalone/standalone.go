// Package standalone serves the local API of a joined node, whether or not the server is reachable.
//
// It runs a private control plane over the node's sandboxes and a cached copy of the cluster's templates. The server learns of its changes
// through the node's reports. It rejects cluster-wide operations (templates, nodes, keys and tokens) with an error that names the server.
// Node.mu guards the current handler, and is not held while a request is served.
package standalone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/proxy"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// Config configures a Node.
type Config struct {
	// Dir is the node's state directory.
	Dir string
	// Own is the local node. It is not called before the node has registered.
	Own own
	// Unjoined means that the host waits for its cluster. It then builds its own templates, which those of the cluster replace.
	Unjoined bool
	// Templates fetches the cluster's templates from the server.
	Templates func(context.Context, *clusterv1.TemplatesRequest) (*clusterv1.TemplatesResponse, error)
	History   cluster.History
	Records   sandboxes.RecordReader
	// Limits are the host's limits. New restricts them to one node without replicas.
	Limits cluster.Limits
	Policy scheduler.Policy
	// Version is this binary's version. Member returns the host's cluster membership.
	Version string
	Member  func() cluster.Membership
	// Fallback handles all requests before the first registration, and requests for join tokens.
	Fallback http.HandlerFunc
	Log      *slog.Logger
	// SSHServer reads the SSH server that runs in sandboxes.
	SSHServer func(context.Context) ([]byte, error)
}

// own sends commands to this process's node and connects to its sandboxes.
type own interface {
	cluster.Agents
	DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error)
}

// Node serves a node's local API. It becomes available once the node has received the token secret, at its first registration.
type Node struct {
	cfg   Config
	store *store
	// secret is the token secret that was stored when the process started, or nil before the first registration.
	secret []byte

	mu      sync.Mutex
	current *controlPlane
	// stale is true if the node must register again, so that the local control plane learns its current state.
	stale bool
	// run starts the loops of a control plane. It is nil until Start.
	run func(*controlPlane)
}

// controlPlane is the local control plane, API and proxy for one token secret.
type controlPlane struct {
	*server.Server
	handler http.Handler
	proxy   *proxy.Proxy
}

// New returns a Node with the state of a previous process. It starts no goroutines.
func New(ctx context.Context, cfg Config) (*Node, error) {
	cfg.Limits.Standalone, cfg.Limits.SnapshotReplicas = true, 1
	a := &Node{cfg: cfg, store: newStore(filepath.Join(cfg.Dir, "templates.json"), cfg.Member)}
	if err := a.store.load(); err != nil {
		return nil, err
	}
	if a.store.writable = cfg.Unjoined; cfg.Unjoined {
		return a, a.activate(ctx, nil) // each sandbox has its own agent token, so none depends on the random secret
	}
	var err error
	a.secret, err = os.ReadFile(a.secretPath())
	if errors.Is(err, os.ErrNotExist) {
		return a, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the token secret: %w", err)
	}
	return a, a.activate(ctx, a.secret)
}

func (a *Node) secretPath() string { return filepath.Join(a.cfg.Dir, "token-secret") }

// Secret returns the token secret that was stored when the process started, or nil before the first registration.
func (a *Node) Secret() []byte { return a.secret }

// Remember stores the secret from which access tokens are derived, for use while the server is unreachable.
func (a *Node) Remember(secret []byte) error {
	if err := durable.Write(a.secretPath(), secret, 0o600); err != nil {
		return fmt.Errorf("save the token secret: %w", err)
	}
	return a.activate(context.Background(), secret)
}

// activate builds a control plane for a secret and switches to it.
func (a *Node) activate(ctx context.Context, secret []byte) error {
	st := a.store.with(secret)
	ctl, err := server.New(ctx, server.Config{
		Agents: ownNode{own: a.cfg.Own, builds: a.cfg.Unjoined}, Templates: st, Nodes: st, Settings: st, Policies: st, Pins: st,
		Secrets: st, Keys: st, History: a.cfg.History, Records: a.cfg.Records, Log: a.cfg.Log, DialGuest: a.cfg.Own.DialGuest, SSHServer: a.cfg.SSHServer,
		Limits: a.cfg.Limits, Policy: a.cfg.Policy, UploadDir: filepath.Join(a.cfg.Dir, "uploads"),
		About: cluster.About{Version: a.cfg.Version, Member: a.cfg.Member},
	})
	if err != nil {
		return fmt.Errorf("build the node's local API: %w", err)
	}
	px, err := proxy.New(proxy.Config{Router: ctl.Router(), Dialer: a.cfg.Own, Signatures: ctl.Routing, Logger: a.cfg.Log})
	if err != nil {
		return fmt.Errorf("build the node's local proxy: %w", err)
	}
	next := &controlPlane{Server: ctl, handler: api.New(api.Config{Server: ctl, Auth: noKeys{}, Log: a.cfg.Log}), proxy: px}
	a.mu.Lock()
	defer a.mu.Unlock()
	next.Cluster.Ceilings.Replace(a.store.ceilings())
	a.current = next
	if a.run != nil {
		a.run(next)
	}
	return nil
}

// Start runs the control plane's loops as soon as it exists, and refreshes the templates periodically.
func (a *Node) Start(ctx context.Context, loops *errgroup.Group) {
	loops.Go(func() error { a.refresh(ctx); return nil })
	a.mu.Lock()
	defer a.mu.Unlock()
	a.run = func(n *controlPlane) {
		loops.Go(func() error { return n.Run(ctx) })
		loops.Go(func() error { return n.Routing.RunProxy(ctx, n.proxy) })
	}
	if a.current != nil {
		a.run(a.current)
	}
}

func (a *Node) active() *controlPlane {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.current
}

// Templates returns the template manager of an unjoined node.
func (a *Node) Templates() *templates.Manager { return a.active().Templates }

// ServeHTTP serves the node's local API.
func (a *Node) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n := a.active()
	if n == nil || strings.HasPrefix(r.URL.Path, "/v1/tokens") {
		a.cfg.Fallback(w, r)
		return
	}
	n.handler.ServeHTTP(w, r)
}

// ServeTraffic proxies requests to the node's sandboxes.
func (a *Node) ServeTraffic(w http.ResponseWriter, r *http.Request) {
	n := a.active()
	if n == nil {
		a.cfg.Fallback(w, r)
		return
	}
	n.proxy.ServeHTTP(w, r)
}

func (a *Node) activeServer() (*server.Server, error) {
	n := a.active()
	if n == nil {
		return nil, errdefs.Unavailablef("the node has not registered with a server yet")
	}
	return n.Server, nil
}

// Register handles the node's registration. It omits checkpoints of unknown templates: a control plane deletes checkpoints that it
// considers unused, and this one cannot know that.
func (a *Node) Register(ctx context.Context, req *nodev1.RegisterRequest) (*nodev1.RegisterResponse, error) {
	c, err := a.activeServer()
	if err != nil {
		return nil, err
	}
	own := &nodev1.RegisterRequest{
		NodeId: req.GetNodeId(), Name: req.GetName(), Version: req.GetVersion(), Architecture: req.GetArchitecture(), Kernel: req.GetKernel(),
		Engines: req.GetEngines(), Capacity: req.GetCapacity(), Labels: req.GetLabels(), ImageDigests: req.GetImageDigests(),
		CheckpointIds: a.store.knownBuilds(req.GetCheckpointIds()), CpuFeatures: req.GetCpuFeatures(), Machine: req.GetMachine(),
		Level: req.GetLevel(), MissingEngines: req.GetMissingEngines(),
	}
	return c.Nodes.Register(ctx, own)
}

// Report handles a report from the node.
func (a *Node) Report(ctx context.Context, req *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	c, err := a.activeServer()
	if err != nil {
		return nil, err
	}
	if a.takeStale() {
		return nil, errdefs.Conflictf("the cluster's templates have changed: register again")
	}
	return c.Nodes.Report(ctx, req)
}

// takeStale reports whether the node must register again, and clears the flag.
func (a *Node) takeStale() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	was := a.stale
	a.stale = false
	return was
}

// refreshInterval is the interval for polling the server's templates. refreshTimeout limits one request.
const (
	refreshInterval = 5 * time.Second
	refreshTimeout  = 10 * time.Second
)

// refresh updates the template cache while the server is reachable, until ctx is done.
func (a *Node) refresh(ctx context.Context) {
	for retry.Wait(ctx, refreshInterval) {
		if !a.cfg.Member().Connected {
			continue
		}
		if err := a.refreshOnce(ctx); err != nil && ctx.Err() == nil {
			a.cfg.Log.DebugContext(ctx, "templates not refreshed", slog.Any("err", err))
		}
	}
}

func (a *Node) refreshOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	resp, err := a.cfg.Templates(ctx, &clusterv1.TemplatesRequest{Version: a.store.version()})
	if err != nil || resp.GetSame() {
		return err
	}
	all := make([]types.Template, 0, len(resp.GetTemplates()))
	for _, text := range resp.GetTemplates() {
		var t types.Template
		if err := json.Unmarshal(text, &t); err != nil {
			return fmt.Errorf("read a template: %w", err)
		}
		all = append(all, t)
	}
	var ceilings map[string]*types.EgressCeiling
	if err := json.Unmarshal(resp.GetCeilings(), &ceilings); err != nil {
		return fmt.Errorf("read the outbound ceilings: %w", err)
	}
	if err := a.store.replace(resp.GetVersion(), all, ceilings); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stale = true; a.current != nil {
		a.current.Cluster.Ceilings.Replace(ceilings)
		return a.current.Templates.Load(ctx)
	}
	return nil
}

// noKeys rejects all API keys. The Unix socket needs none, and it is the only way to reach this API.
type noKeys struct{}

// Authenticate rejects every key.
func (noKeys) Authenticate(context.Context, string) (apikeys.Key, error) {
	return apikeys.Key{}, errdefs.Deniedf("keys are managed by the cluster: send the request to the server")
}
