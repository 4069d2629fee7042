package daemon

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server"
)

// proxyRole forwards traffic to sandboxes.
type proxyRole struct {
	handler *proxy.Proxy
	// table is a replica of the server's routes. It is nil if the server is in the same process.
	table *routetable.Table
	// member has the link to the server. It is nil unless table is set.
	member *memberRole
	// Server is the server in the same process. It is nil if table is set.
	*server.Server
}

func (d *daemon) buildProxy(context.Context) error {
	p, local := &proxyRole{}, &d.handover.Local
	cfg := proxy.Config{
		Domain: d.cfg.Domain, PublicHosts: publicHosts(d.cfg), Logger: d.log, Registerer: d.metrics,
		HTTP1: d.cfg.ProxyHTTP1, Ready: d.isReady, TrustedProxies: d.cfg.TrustedRanges(), IsolatePaths: d.cfg.IsolatePaths != "never",
	}
	// Behind a reverse proxy, a remote browser's request can name the loopback address too.
	if u, err := url.Parse(d.cfg.PublicProxyURL); err == nil && reachableViaLocalhost(u.Hostname()) && d.cfg.IsolatePaths == "auto" && d.cfg.Domain == "" {
		cfg.LoopbackDomain = localca.Domain
	}
	if d.cfg.OTLPEndpoint != "" {
		cfg.Trace = func(ctx context.Context, method string, field func(string) string) (context.Context, func(int)) {
			return telemetry.SpanOf(ctx, "proxy "+method, method, field)
		}
	}
	if d.server != nil {
		p.Server = d.server.Server
		local.Router, local.Dialer, local.Signatures = p.Router(), d.server.clients, p.Routing
	} else {
		if p.member = d.member; d.group != nil {
			p.member = d.group.proxy
		}
		table, err := routetable.New(routetable.Config{
			Server: proxyv1connect.NewRouteServiceClient(p.member.link.HTTPClient(), link.BaseURL), Logger: d.log, Registerer: d.metrics,
			Self:      func() routetable.Self { return d.proxySelf(p.handler) },
			Listeners: func() []string { return ownListeners(d.cfg) },
		})
		if err != nil {
			return fmt.Errorf("build routing table: %w", err)
		}
		p.table = table
		local.Router, local.Sync, local.Dialer, local.Signatures = table, table.Sync, remoteGuests{table, p.member.reach, d.node}, table
		cfg.Sync = d.handover.Sync
	}
	if d.node != nil {
		local.Node = d.node.agent
	}
	cfg.Router, cfg.Dialer, cfg.Signatures = d.handover, d.handover, d.handover
	var err error
	if p.handler, err = proxy.New(cfg); err != nil {
		return fmt.Errorf("build proxy: %w", err)
	}
	d.proxy, d.traffic = p, p.handler
	return nil
}

// start feeds route changes to the proxy.
func (p *proxyRole) start(ctx context.Context, loops *errgroup.Group, h *handover.Daemon) {
	if p.table != nil {
		loops.Go(func() error { return p.table.Run(ctx, hostProxy{p.handler, h}) })
		return
	}
	loops.Go(func() error { return p.Routing.RunProxy(ctx, hostProxy{p.handler, h}) })
}

// tablePollInterval is how often a starting proxy polls for the routing table.
const tablePollInterval = 20 * time.Millisecond

// wait blocks until the proxy has the routing table or ctx is done.
func (p *proxyRole) wait(ctx context.Context) {
	for !p.table.Ready() && sleepUntil(ctx, time.Now().Add(tablePollInterval)) {
	}
}

// remoteGuests connects to sandboxes on other hosts, directly or through the server.
type remoteGuests struct {
	table *routetable.Table
	reach *link.NodeDialer
	// local is the node in this process, or nil.
	local *nodeRole
}

// DialGuest connects to a port of a sandbox.
func (g remoteGuests) DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	if g.local != nil && node == g.local.agent.NodeID() {
		return g.local.dialFor(ctx, types.Member{}, id, port)
	}
	at, _ := g.table.Node(node) // an unknown node is reached through the server
	return g.reach.Dial(ctx, link.Endpoint{Node: node, Address: at.Address}, link.GuestHead(node, id, port))
}
