// Package daemon assembles the roles of a Cloister process, starts them, and stops them in order.
//
// It locks the data directory, and owns the listeners and the adapters between packages that do not import each other. It makes no
// decisions about sandboxes. Run owns every goroutine: if one component exits, the whole daemon stops.
//
// A process has one or more roles: serverRole (server.go), nodeRole (node.go) and proxyRole (proxy.go). A single server calls its own node
// and proxy directly. Its clusterRole (cluster.go) owns the port that members connect to. A process without a server has a memberRole
// (member.go), which owns the link to the server and the member certificate. A joined node serves its local socket without the server
// (package standalone).
//
// One of several servers has a groupRole (group.go) instead, which builds a serverRole for each term in which it leads. Its own node and
// proxy each have a memberRole, and link to the leader like any other member.
//
// Start order: lock, storage, store, server, link, node, proxy, listeners; then their loops in the same order. With a server and a node,
// the daemon then builds the default template and tests a sandbox before it reports ready.
//
// Stop order: listeners and the node's RPCs (in-flight requests finish), loops, proxy, node, link, server, store, lock. Sandboxes continue to
// run, and their storage stays mounted. If the whole host is shutting down, the node first saves its sandboxes (host_shutdown.go).
//
// A reload (succession.go) stops the same parts, except for the client connections, and leaves the lock and the listeners to a new process.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/dns"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Options are the arguments of Run other than the settings.
type Options struct {
	Version string
	// Roles selects the roles to run.
	Roles Roles
	// InPod means that the Helm chart runs this process.
	InPod bool
	// LogTo receives the log.
	LogTo io.Writer
	// Notify receives startup progress, from one goroutine at a time. It may be nil.
	Notify func(Event)
	// Reload reloads the settings on SIGHUP. If it is nil, the signal is ignored.
	Reload func() (*config.Config, error)
	// Successor returns the command that replaces this process in a reload. It may be nil.
	Successor func() (*exec.Cmd, error)
	// Predecessor is set if this process is such a command.
	Predecessor *handover.Predecessor
}

// Roles selects the roles of a process. Without Server, the process is a node or a proxy that has joined a cluster.
type Roles struct{ Server, Node, Proxy bool }

// joined returns the member role of a process without a server.
func (r Roles) joined() (role types.Role, ok bool) {
	switch {
	case r.Server:
		return "", false
	case r.Node:
		return types.RoleNode, true
	}
	return types.RoleProxy, true
}

// Check rejects settings that would silently have no effect with these roles. It returns ErrInvalid, which names the setting.
func (r Roles) Check(cfg *config.Config) error {
	role, joined := r.joined()
	switch {
	case joined && len(cfg.Proxies) > 0:
		return errdefs.Invalidf("proxies %q: this setting applies only to a server, and this host is a %s; move it to the server", cfg.Proxies, role)
	case joined && cfg.NeedsOwnCertificate() && !cfg.ACME && role == types.RoleProxy:
		return errdefs.Invalidf("proxy-addr %q is reachable from other hosts without TLS: set tls-cert and tls-key (run `cloister cert --domain %s` "+
			"on the server to create them), or set insecure-listen if a reverse proxy terminates TLS", cfg.ProxyAddr, socket.Hostname(cfg.Domain))
	case cfg.ServerOnly && (joined || r.Node):
		return errdefs.Invalidf("server-only is set, but this command does not run just a server: remove the setting, or run `cloister server`")
	case cfg.LinkAddr != "" && role != types.RoleProxy:
		return errdefs.Invalidf("link-addr %q: this setting applies only to `cloister proxy`; remove it here, and list the proxy URLs in the server's proxies setting", cfg.LinkAddr)
	}
	return nil
}

// daemon is one running process.
type daemon struct {
	cfg       *config.Config
	roles     Roles
	inPod     bool
	version   string
	log       *slog.Logger
	ownLog    daemonlog.Source
	notify    func(Event)
	reload    func() (*config.Config, error)
	startedAt time.Time
	ready     atomic.Bool
	// addsTools is set if this start has begun or found the build that adds tools to the default template.
	addsTools atomic.Bool
	// stopping is set once the daemon is shutting down.
	stopping atomic.Bool
	// commandsDeadline, if not nil, is how long a stop waits for the SDKs' open commands.
	commandsDeadline atomic.Pointer[time.Time]
	// hostStops is set if the daemon stops because its host does.
	hostStops atomic.Bool
	// stopsFirst is set if a transient unit stops the daemon at a shutdown.
	stopsFirst atomic.Bool
	metrics    *prometheus.Registry
	lock       *datadir.Lock
	disk       *pressure.Disk // nil without a node
	systemd    systemdNotifier
	binaries   guestBinaries
	// envKeyMu serializes the creation of the key of `cloister env`.
	envKeyMu sync.Mutex

	// Roles that this process does not run are nil. A process has at most one of server and group. With group, member is the node's.
	server *serverRole
	group  *groupRole
	member *memberRole
	node   *nodeRole
	proxy  *proxyRole
	// leading is the control plane that runs in this process now, or nil.
	leading atomic.Pointer[serverRole]
	// policy is the scheduler policy from the last reload, or nil.
	policy atomic.Pointer[scheduler.Policy]
	growth growth
	// launched is the host's launch record, and pool is its gossip pool. Both are nil if the host was not launched.
	launched *discovery.Record
	pool     *discovery.Pool
	// dnsServer is the DNS server for the domain. It is nil unless dns-addr is set.
	dnsServer *dns.Server
	// localCert is the certificate from the local CA. Only a process with a server has one.
	localCert *localca.Certificate
	// publicCert is nil unless acme is set.
	publicCert *acme.Mirror
	endpoints  []*endpoint

	handover    *handover.Daemon
	successor   func() (*exec.Cmd, error)
	predecessor *handover.Predecessor
	// reloaded means that the clients of an earlier daemon are waiting for this one.
	reloaded bool
	// reloading admits one reload at a time. successions passes it to serve, which stores it in leaving.
	reloading   atomic.Bool
	successions chan *succession
	leaving     atomic.Pointer[succession]
	// stopLasting stops the endpoints that are still running after a reload, and waits for them.
	stopLasting func()

	// admin handles API requests on the Unix socket, and traffic handles sandbox traffic on it.
	admin, traffic http.Handler
	// closers release resources, in reverse order.
	closers []func() error
}

// Run runs the roles until ctx is done. Sandboxes outlive it. It returns ErrConflict if the data directory is in use or belongs to another
// role.
func Run(ctx context.Context, cfg *config.Config, opt Options) error {
	if err := opt.Roles.Check(cfg); err != nil {
		return err
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // it must not kill a daemon that is starting or finishing
	held, listeners, err := acquire(ctx, cfg.DataDir, opt)
	if err != nil {
		return err
	}
	var finishing sync.WaitGroup
	defer finishing.Wait()
	defer func() {
		if !opt.Predecessor.Waits() {
			held.Release()
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for failed := error(nil); ; opt.Notify = nil { // the daemon restarts when a second server joins, and when its successor has failed
		d, err := newDaemon(cfg, opt)
		if err != nil {
			return err
		}
		d.lock, d.growth.failed, d.reloaded = held, failed, listeners != nil
		d.handover.Inherit(listeners)
		err = d.run(ctx)
		s := d.leaving.Load()
		if s == nil {
			if err != nil || ctx.Err() != nil {
				return err
			}
			failed, listeners = d.replicateOrLog(ctx), nil
			continue
		}
		if err != nil {
			d.log.WarnContext(ctx, "the stop for a reload was not orderly", slog.Any("err", err))
		}
		finishing.Go(func() { d.finish(ctx) })
		if err = d.handOver(ctx, s); err == nil {
			finishing.Wait()
		}
		if listeners = s.listeners; err == nil || ctx.Err() != nil || errors.Is(err, handover.ErrStopped) {
			listeners.Close()
			return nil
		}
	}
}

// acquire locks the data directory, or takes it and the listeners over from the predecessor.
func acquire(ctx context.Context, dir string, opt Options) (*datadir.Lock, handover.Files, error) {
	p := opt.Predecessor
	if p == nil {
		held, err := datadir.Acquire(ctx, dir, opt.Version)
		return held, nil, err
	}
	if err := p.Await(); err != nil {
		return nil, nil, err
	}
	held, err := datadir.Adopt(p.Lock, dir, opt.Version)
	return held, p.Listeners, err
}

func (d *daemon) replicateOrLog(ctx context.Context) error {
	err := d.replicate(ctx)
	if err != nil {
		d.log.ErrorContext(ctx, "cannot replicate the store; this server remains the only one", slog.Any("err", err))
	}
	return err
}

// run builds and runs the roles until ctx is done or the daemon must restart.
func (d *daemon) run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, d.close()) }()
	defer d.handover.CloseUnused() // after a failure
	stopTracing, err := telemetry.StartTracing(ctx, telemetry.Tracing{Endpoint: d.cfg.OTLPEndpoint, Version: d.version})
	if err != nil {
		return fmt.Errorf("start tracing: %w", err)
	}
	d.closers = append(d.closers, func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.cfg.ShutdownGrace)
		defer cancel()
		return stopTracing(ctx)
	})
	if err := d.build(ctx); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, d.systemd.stopping)()
	ctx, d.growth.restart = context.WithCancel(ctx)
	defer d.growth.restart()
	return d.serve(ctx)
}

func newDaemon(cfg *config.Config, opt Options) (*daemon, error) {
	log, ownLog, err := openLog(telemetry.Logging{Writer: opt.LogTo, Level: cfg.LogLevel, Format: cfg.LogFormat})
	if err != nil {
		return nil, err
	}
	if opt.Notify == nil {
		opt.Notify = func(Event) {}
	}
	d := &daemon{cfg: withReachableURLs(cfg), roles: opt.Roles, inPod: opt.InPod, version: opt.Version, log: log, ownLog: ownLog, reload: opt.Reload, startedAt: time.Now(), metrics: telemetry.NewRegistry()}
	d.systemd = systemdNotifier{log, opt.Predecessor}
	d.successor, d.predecessor, d.successions = opt.Successor, opt.Predecessor, make(chan *succession)
	d.handover = handover.New(cfg.DataDir)
	d.notify = func(e Event) { d.systemd.progress(e); opt.Notify(e) }
	d.binaries = guestBinaries{dir: d.path("node", "bin"), notify: d.notify}
	return d, nil
}

// build creates every component, so that an invalid setting or a busy port is reported before anything runs.
func (d *daemon) build(ctx context.Context) error {
	d.notify(Event{Step: "starting", Fraction: 0})
	replicated := d.roles.Server && store.IsReplicated(datadir.StoreDir(d.cfg.DataDir))
	for _, part := range []struct {
		wanted bool
		build  func(context.Context) error
	}{
		{true, d.readLaunch},
		{d.roles.Node, func(context.Context) error { return d.cfg.CheckContainerHost(d.roles.Server, d.launched != nil) }},
		{true, d.chooseOverlay},
		{d.roles.Node, d.openStorage},
		{d.roles.Node, func(context.Context) error { datadir.ReleaseSpare(d.cfg.DataDir); return nil }}, // it may be in the storage image
		{d.roles.Server && !replicated, d.buildSingleServer},
		{replicated, d.buildGroup},
		{!d.roles.Server, d.buildMember},
		{true, d.buildPool},
		{d.roles.Node, d.buildNode},
		{d.roles.Proxy, d.buildProxy},
		{d.cfg.ACME && (d.roles.Server || d.roles.Proxy), d.buildPublicCertificate},
		{true, d.buildDNS},
		{true, d.buildEndpoints},
	} {
		if !part.wanted {
			continue
		}
		if err := part.build(ctx); err != nil {
			return err
		}
	}
	if d.member != nil && d.node != nil {
		d.member.denial = d.node.agent.Denial
	}
	return nil
}

// serve runs all components until ctx is done or one of them fails.
func (d *daemon) serve(ctx context.Context) error {
	// Loops outlive the listeners, so that in-flight requests can finish.
	loopCtx, stopLoops := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLoops()
	loops, loopCtx := errgroup.WithContext(loopCtx)
	if err := d.startLoops(loopCtx, loops); err != nil {
		stopLoops()
		return errors.Join(err, loops.Wait())
	}
	frontCtx, stopFronts := context.WithCancel(context.WithoutCancel(ctx))
	defer stopFronts()
	fronts, frontCtx := errgroup.WithContext(frontCtx)
	go func() {
		defer stopFronts()
		select {
		case <-frontCtx.Done():
		case <-ctx.Done():
			d.saveIfHostStops(loopCtx)
			d.announceShutdown(loopCtx)
			d.linger(frontCtx)
			if !d.predecessor.Waits() { // it would serve the same sockets again
				d.handover.Quiesce(frontCtx)
			}
			d.dismissClients()
		case s := <-d.successions:
			d.leaving.Store(s)
			d.withdraw(loopCtx)
		}
	}()
	context.AfterFunc(loopCtx, stopFronts)
	err := d.awaitNode(frontCtx)
	if err == nil {
		d.startEndpoints(frontCtx, fronts)
		fronts.Go(func() error { return bootstrap{d, d.server}.run(frontCtx) })
		err = fronts.Wait()
		d.drainCalls(loopCtx) // after this server's own requests, which may need its node
	}
	leaving := d.leaving.Load() != nil
	if !d.hostStops.Load() && !leaving {
		d.log.InfoContext(ctx, "stopping; sandboxes continue to run")
	}
	stopLoops()
	if loopErr := loops.Wait(); !errors.Is(loopErr, context.Canceled) {
		err = errors.Join(err, loopErr)
	}
	if (ctx.Err() != nil || leaving) && errors.Is(err, context.Canceled) {
		return nil // a requested shutdown
	}
	return err
}

// startEndpoints serves the endpoints until ctx is done. After a reload, the lasting ones continue until stopLasting.
func (d *daemon) startEndpoints(ctx context.Context, fronts *errgroup.Group) {
	var lasting sync.WaitGroup
	lastingCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.stopLasting = func() { stop(); lasting.Wait() }
	for _, f := range d.endpoints {
		if !f.lasts {
			fronts.Go(func() error { return f.run(ctx, d.cfg.ShutdownGrace) })
			continue
		}
		result := make(chan error, 1)
		lasting.Go(func() { result <- f.run(lastingCtx, d.cfg.ShutdownGrace) })
		fronts.Go(func() error {
			select {
			case err := <-result:
				return err
			case <-ctx.Done():
			}
			if d.leaving.Load() != nil {
				return nil
			}
			stop()
			return <-result
		})
	}
}

// startLoops starts the background loops.
func (d *daemon) startLoops(ctx context.Context, loops *errgroup.Group) error {
	if d.server != nil {
		d.server.files.start(ctx, loops)
		d.server.start(ctx, loops)
	}
	if d.group != nil {
		d.group.start(ctx, loops)
	}
	loops.Go(func() error { d.watchReloads(ctx); return nil })
	if d.node != nil {
		if err := d.node.start(ctx, loops); err != nil {
			return err
		}
		d.watchShutdown(ctx) // the recovery has used the previous value
		loops.Go(func() error { return d.maintainDisk(ctx, d.node.journal) })
	}
	if d.member != nil {
		d.member.start(ctx, loops)
	}
	if d.proxy != nil {
		d.proxy.start(ctx, loops, d.handover)
	}
	if d.dnsServer != nil {
		loops.Go(func() error { return d.dnsServer.Serve(ctx) })
	}
	if d.publicCert != nil {
		loops.Go(func() error { d.publicCert.Run(ctx); return nil })
	}
	if d.pool != nil {
		loops.Go(func() error { d.pool.Run(ctx); return nil })
	}
	return nil
}

// awaitNode waits for the first report of a node in the server's process. Clients wait in the listen backlog meanwhile. A joined node does
// not wait, because it serves its own socket.
func (d *daemon) awaitNode(ctx context.Context) error {
	if d.reloaded {
		defer d.awaitMembers(ctx)
	}
	if d.server == nil || d.node == nil {
		return nil
	}
	return d.node.uplink.wait(ctx)
}

// close releases what build opened, in reverse order.
func (d *daemon) close() error {
	var errs []error
	for _, undo := range slices.Backward(d.closers) {
		errs = append(errs, undo())
	}
	return errors.Join(errs...)
}

func (d *daemon) path(elem ...string) string {
	return filepath.Join(append([]string{d.cfg.DataDir}, elem...)...)
}
