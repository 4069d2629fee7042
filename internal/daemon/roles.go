package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/dns"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// environment has the settings and the shared services of one run. Its methods need no role.
type environment struct {
	*process
	// cfg is the run's own copy of the settings, with the values that depend on the host.
	cfg      *config.Config
	notify   func(Event)
	metrics  *prometheus.Registry
	binaries guestBinaries
	disk     *pressure.Disk // nil without a node
	// closers release resources, in reverse order.
	closers []func() error
}

// roles is one run of a process's roles. It cannot be restarted.
type roles struct {
	environment
	listeners *listeners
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
	// admin handles API requests on the Unix socket, and traffic handles sandbox traffic on it.
	admin, traffic http.Handler
}

// run builds and runs the roles until ctx is done or the daemon must restart.
func (rs *roles) run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, rs.close()) }()
	defer rs.listeners.close()
	stopTracing, err := telemetry.StartTracing(ctx, telemetry.Tracing{Endpoint: rs.cfg.OTLPEndpoint, Version: rs.Version})
	if err != nil {
		return fmt.Errorf("start tracing: %w", err)
	}
	rs.closers = append(rs.closers, func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rs.cfg.ShutdownGrace)
		defer cancel()
		return stopTracing(ctx)
	})
	if err := rs.build(ctx); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, rs.systemd.stopping)()
	ctx, rs.growth.restart = context.WithCancel(ctx)
	defer rs.growth.restart()
	return rs.serve(ctx)
}

// build creates every component, so that an invalid setting or a busy port is reported before anything runs.
func (rs *roles) build(ctx context.Context) error {
	rs.notify(Event{Step: "starting", Fraction: 0})
	replicated := rs.Roles.Server && store.IsReplicated(datadir.StoreDir(rs.cfg.DataDir))
	for _, part := range []struct {
		wanted bool
		build  func(context.Context) error
	}{
		{true, rs.readLaunch},
		{rs.Roles.Node, func(context.Context) error { return rs.cfg.CheckContainerHost(rs.Roles.Server, rs.launched != nil) }},
		{true, rs.chooseOverlay},
		{rs.Roles.Node, rs.openStorage},
		{rs.Roles.Node, func(context.Context) error { datadir.ReleaseSpare(rs.cfg.DataDir); return nil }}, // it may be in the storage image
		{rs.Roles.Server && !replicated, rs.buildSingleServer},
		{replicated, rs.buildGroup},
		{!rs.Roles.Server, rs.buildMember},
		{true, rs.buildPool},
		{rs.Roles.Node, rs.buildNode},
		{rs.Roles.Proxy, rs.buildProxy},
		{rs.cfg.ACME && (rs.Roles.Server || rs.Roles.Proxy), rs.buildPublicCertificate},
		{true, rs.buildDNS},
		{true, rs.buildEndpoints},
	} {
		if !part.wanted {
			continue
		}
		if err := part.build(ctx); err != nil {
			return err
		}
	}
	if rs.member != nil && rs.node != nil {
		rs.member.denial = rs.node.agent.Denial
	}
	return nil
}

// serve runs all components until ctx is done or one of them fails.
func (rs *roles) serve(ctx context.Context) error {
	// Loops outlive the listeners, so that in-flight requests can finish.
	loopCtx, stopLoops := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLoops()
	loops, loopCtx := errgroup.WithContext(loopCtx)
	if err := rs.startLoops(loopCtx, loops); err != nil {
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
			rs.saveIfHostStops(loopCtx)
			rs.announceShutdown(loopCtx)
			rs.linger(frontCtx)
			if !rs.Predecessor.Waits() { // it would serve the same sockets again
				rs.listeners.handover.Quiesce(frontCtx)
			}
			rs.dismissClients()
		case s := <-rs.listeners.successions:
			rs.listeners.leaving.Store(s)
			rs.withdraw(loopCtx)
		}
	}()
	context.AfterFunc(loopCtx, stopFronts)
	err := rs.awaitNode(frontCtx)
	if err == nil {
		rs.listeners.serve(frontCtx, fronts, rs.cfg.ShutdownGrace)
		fronts.Go(func() error { return bootstrap{rs, rs.server}.run(frontCtx) })
		err = fronts.Wait()
		rs.drainCalls(loopCtx) // after this server's own requests, which may need its node
	}
	leaving := rs.listeners.leaving.Load() != nil
	if !rs.hostStops.Load() && !leaving {
		rs.log.InfoContext(ctx, "stopping; sandboxes continue to run")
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

// startLoops starts the background loops.
func (rs *roles) startLoops(ctx context.Context, loops *errgroup.Group) error {
	if rs.server != nil {
		rs.server.files.start(ctx, loops)
		rs.server.start(ctx, loops)
	}
	if rs.group != nil {
		rs.group.start(ctx, loops)
	}
	loops.Go(func() error { rs.watchReloads(ctx); return nil })
	if rs.node != nil {
		if err := rs.node.start(ctx, loops); err != nil {
			return err
		}
		rs.watchShutdown(ctx) // the recovery has used the previous value
		loops.Go(func() error { return rs.maintainDisk(ctx, rs.node.journal) })
	}
	if rs.member != nil {
		rs.member.start(ctx, loops)
	}
	if rs.proxy != nil {
		rs.proxy.start(ctx, loops, rs.listeners.handover)
	}
	if rs.dnsServer != nil {
		loops.Go(func() error { return rs.dnsServer.Serve(ctx) })
	}
	if rs.publicCert != nil {
		loops.Go(func() error { rs.publicCert.Run(ctx); return nil })
	}
	if rs.pool != nil {
		loops.Go(func() error { rs.pool.Run(ctx); return nil })
	}
	return nil
}

// awaitNode waits for the first report of a node in the server's process. Clients wait in the listen backlog meanwhile. A joined node does
// not wait, because it serves its own socket.
func (rs *roles) awaitNode(ctx context.Context) error {
	if rs.listeners.inherited {
		defer rs.awaitMembers(ctx)
	}
	if rs.server == nil || rs.node == nil {
		return nil
	}
	return rs.node.uplink.wait(ctx)
}

// close releases what build opened, in reverse order.
func (env *environment) close() error {
	var errs []error
	for _, undo := range slices.Backward(env.closers) {
		errs = append(errs, undo())
	}
	return errors.Join(errs...)
}

func (env *environment) path(elem ...string) string {
	return filepath.Join(append([]string{env.cfg.DataDir}, elem...)...)
}
