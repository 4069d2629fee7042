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

func (rs *roles) buildProxy(context.Context) error {
	p, local := &proxyRole{}, &rs.listeners.handover.Local
	cfg := proxy.Config{
		Domain: rs.cfg.Domain, PublicHosts: publicHosts(rs.cfg), Logger: rs.log, Registerer: rs.metrics,
		HTTP1: rs.cfg.ProxyHTTP1, Ready: rs.isReady, TrustedProxies: rs.cfg.TrustedRanges(), IsolatePaths: rs.cfg.IsolatePaths != "never",
	}
	// Behind a reverse proxy, a remote browser's request can name the loopback address too.
	if u, err := url.Parse(rs.cfg.PublicProxyURL); err == nil && reachableViaLocalhost(u.Hostname()) && rs.cfg.IsolatePaths == "auto" && rs.cfg.Domain == "" {
		cfg.LoopbackDomain = localca.Domain
	}
	if rs.cfg.OTLPEndpoint != "" {
		cfg.Trace = func(ctx context.Context, method string, field func(string) string) (context.Context, func(int)) {
			return telemetry.SpanOf(ctx, "proxy "+method, method, field)
		}
	}
	if rs.server != nil {
		p.Server = rs.server.Server
		local.Router, local.Dialer, local.Signatures = p.Router(), rs.server.clients, p.Routing
	} else {
		if p.member = rs.member; rs.group != nil {
			p.member = rs.group.proxy
		}
		table, err := routetable.New(routetable.Config{
			Server: proxyv1connect.NewRouteServiceClient(p.member.link.HTTPClient(), link.BaseURL), Logger: rs.log, Registerer: rs.metrics,
			Self:      func() routetable.Self { return rs.proxySelf(p.handler) },
			Listeners: func() []string { return ownListeners(rs.cfg) },
		})
		if err != nil {
			return fmt.Errorf("build routing table: %w", err)
		}
		p.table = table
		local.Router, local.Sync, local.Dialer, local.Signatures = table, table.Sync, remoteGuests{table, p.member.reach, rs.node}, table
		cfg.Sync = rs.listeners.handover.Sync
	}
	if rs.node != nil {
		local.Node = rs.node.agent
	}
	cfg.Router, cfg.Dialer, cfg.Signatures = rs.listeners.handover, rs.listeners.handover, rs.listeners.handover
	var err error
	if p.handler, err = proxy.New(cfg); err != nil {
		return fmt.Errorf("build proxy: %w", err)
	}
	rs.proxy, rs.traffic = p, p.handler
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
