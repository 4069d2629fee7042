package daemon

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/revocation"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// memberRole contains what joined nodes and proxies have in common: the identity and the link to the server.
type memberRole struct {
	identity *auth.Identity
	choices  join.Choices
	dataDir  string
	link     *link.Link
	reach    *link.NodeDialer
	members  clusterv1connect.MemberServiceClient
	log      *slog.Logger
	tracker  *leader.Tracker
	calls    leader.Calls
	// group is set for the node and the proxy of one of several servers. That server issues their certificates and finds their leader.
	group *groupRole
	// denial is set for a node. It explains why the server rejects its registration.
	denial func() string

	// For a node that accepts direct connections: its listener, its link server and its advertised address.
	direct     net.Listener
	listener   *link.Listener
	advertised addressTracker
	// serverListener is the listener on which a proxy waits for servers. It is nil if this member dials.
	serverListener net.Listener
	// revocations is the listener's revocation list. It is nil if group is set.
	revocations *revocation.List
	// gossipServers returns the server addresses learned through gossip. It is nil without a gossip pool.
	gossipServers func() []string
	// pool is the host's gossip pool. It is nil if the host was not launched.
	pool atomic.Pointer[discovery.Pool]
}

func (rs *roles) buildMember(ctx context.Context) error {
	role, _ := rs.Roles.joined()
	id, err := join.RequireRole(rs.cfg, role)
	if err != nil {
		return err
	}
	kept, err := join.ReadChoices(rs.cfg.DataDir)
	if err != nil {
		return err
	}
	m := &memberRole{identity: id, choices: kept, tracker: leader.Open(join.TermPath(rs.cfg.DataDir), rs.log), revocations: revocation.Open(rs.cfg.DataDir, rs.log)}
	id.Denied = m.revocations.Denied
	m.revocations.OnChange = m.dropRemoved
	rs.member = m
	if err := rs.linkMember(ctx, m); err != nil {
		return err
	}
	if rs.cfg.LinkAddr != "" {
		return rs.openServerListener(ctx)
	}
	return nil
}

// linkMember builds the link of a member that has an identity and a tracker, and opens the port of a node.
func (rs *roles) linkMember(ctx context.Context, m *memberRole) error {
	id := m.identity
	handlers := rs.memberHandlers(id.Member().Role)
	if handlers.RPC != nil {
		handlers.RPC = m.calls.Track(handlers.RPC)
	}
	m.dataDir, m.log = rs.cfg.DataDir, rs.log
	m.link = link.New(link.Config{
		Self: id.Member(), Servers: m.servers, Handlers: handlers, Logger: rs.log,
		TLS: id.ClientTLS, AwaitTLS: id.ServerTLS(), Identify: m.tracker.Identify, OnUp: func(string) { rs.nudge() },
	})
	m.reach = link.NewNodeDialer(link.NodeDialerConfig{Via: m.link, TLS: id.ClientTLS})
	m.members = clusterv1connect.NewMemberServiceClient(m.link.HTTPClient(), link.BaseURL)
	m.tracker.OnChange(m.followLeader)
	if id.Member().Role == types.RoleNode && rs.cfg.NodeAddr != "" {
		return rs.openDirect(ctx, m, handlers)
	}
	return nil
}

// followLeader closes the connections of a deposed leader, and dials the new one.
func (m *memberRole) followLeader(known bool) {
	m.link.Recheck()
	if m.listener != nil {
		m.listener.Recheck()
	}
	if known {
		m.link.Redial()
	}
}

// openServerListener opens the port on which a proxy waits for servers that it cannot dial.
func (rs *roles) openServerListener(ctx context.Context) error {
	l, err := listenTCP(ctx, "link-addr", rs.cfg.LinkAddr)
	if err != nil {
		return err
	}
	rs.closers = append(rs.closers, func() error { _ = l.Close(); return nil }) // already closed if it was served
	rs.member.serverListener = l
	return nil
}

// nudge makes the node report immediately after it reconnects to the server.
func (rs *roles) nudge() {
	if rs.node != nil {
		rs.node.agent.ReportNow()
	}
}

// memberHandlers returns the handlers for streams that servers and other members open. They can use d.node, because links and listeners
// start after it is built.
func (rs *roles) memberHandlers(role types.Role) link.Handlers {
	if role != types.RoleNode {
		return link.Handlers{Artifact: upgrades{rs}.withAgent(rs.withLog(http.NotFoundHandler()))}
	}
	return link.Handlers{
		RPC: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { rs.node.commands.ServeHTTP(w, r) }),
		Guest: func(ctx context.Context, from types.Member, id types.SandboxID, port uint16) (net.Conn, error) {
			return rs.node.dialFor(ctx, from, id, port)
		},
		Artifact: upgrades{rs}.withAgent(rs.withLog(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { rs.node.artifacts.ServeHTTP(w, r) }))),
	}
}

// openDirect opens the port on which other members connect directly to the node.
func (env *environment) openDirect(ctx context.Context, m *memberRole, handlers link.Handlers) error {
	l, err := listenTCP(ctx, "node-addr", env.cfg.NodeAddr)
	if err != nil {
		return err
	}
	env.closers = append(env.closers, func() error { _ = l.Close(); return nil }) // already closed if it was served
	m.direct = l
	m.listener = link.NewListener(link.ListenerConfig{
		Node: types.NodeID(m.identity.Member().ID), TLS: m.identity.ServerTLS(), Identify: m.tracker.Identify, Handlers: handlers, Logger: env.log,
	})
	asked := env.cfg.NodeAddress
	if asked == "" {
		asked = m.choices.Address
	}
	m.advertised.find = func() string {
		if m.group != nil && asked == "" {
			return advertised(l.Addr(), socket.Hostname(m.group.address.address()), nil)
		}
		return advertised(l.Addr(), asked, m.servers())
	}
	m.advertised.refresh()
	return nil
}

// dropRemoved closes the connections of removed members.
func (m *memberRole) dropRemoved() {
	if m.listener != nil {
		m.listener.Drop(m.revocations.Removed)
	}
}

// advertised returns the address that other members should dial. This is the configured address, with the listener's port if it has none.
// The default is this host's address on the route to the server.
func advertised(at net.Addr, asked string, servers []string) string {
	if asked == "" {
		peer := ""
		if len(servers) > 0 {
			peer = servers[0]
		}
		return reachable(at, peer)
	}
	if _, _, err := net.SplitHostPort(asked); err == nil {
		return asked
	}
	_, port, err := net.SplitHostPort(at.String())
	if err != nil {
		return asked
	}
	return net.JoinHostPort(asked, port)
}

// servers returns the server addresses to try: the leader and the other servers that were announced, the one used to join, those that the
// server advertises, and those learned through gossip.
func (m *memberRole) servers() []string {
	if m.group != nil {
		return m.group.linkAddresses()
	}
	choices, err := join.ReadChoices(m.dataDir) // `cloister join` can change the server while this process runs
	if err != nil {
		choices = m.choices
	}
	more := choices.Servers(m.identity)
	if m.gossipServers != nil {
		more = append(more, m.gossipServers()...)
	}
	all := slices.Clone(m.tracker.Addresses())
	for _, at := range more {
		if !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	return all
}

// start maintains the link, renews the certificate, and serves direct connections.
func (m *memberRole) start(ctx context.Context, loops *errgroup.Group) {
	loops.Go(func() error {
		if m.serverListener != nil {
			return m.link.Await(ctx, m.serverListener)
		}
		return m.link.Run(ctx)
	})
	if m.group == nil {
		loops.Go(func() error { m.renew(ctx); return nil })
	}
	if m.group == nil && m.serverListener == nil {
		loops.Go(func() error { m.tracker.Watch(ctx, m.identity.ClientTLS, m.servers); return nil })
	}
	if m.direct != nil {
		loops.Go(func() error { m.advertised.run(ctx); return nil })
		loops.Go(func() error { return m.listener.Serve(ctx, m.direct) })
	}
}

// membership returns the member's identity and connection state.
func (m *memberRole) membership() cluster.Membership {
	rejection := join.RejectionReason(m.link.Err())
	if rejection == "" && m.denial != nil {
		rejection = m.denial()
	}
	return cluster.Membership{
		Member: m.identity.Member(), Name: m.choices.Name, ClusterID: m.identity.ClusterID(), Servers: m.servers(),
		Connected: m.link.Connected(), Rejection: rejection, ExpiresAt: m.identity.Expires(), OnServer: m.group != nil,
	}
}

// DialPeer connects to another node's artifact server, directly or through the server.
func (m *memberRole) DialPeer(ctx context.Context, node types.NodeID, address string) (net.Conn, error) {
	return m.reach.Dial(ctx, link.Endpoint{Node: node, Address: address}, link.Head{Kind: link.Artifact})
}

// running returns the member's state for the socket handlers of `cloister join` and `cloister leave`.
func (rs *roles) running() *join.Running {
	m := &join.Running{DataDir: rs.cfg.DataDir, Version: rs.Version, Identity: rs.member.identity, Members: rs.member.members, Connected: rs.member.link.Connected}
	m.LinkErr = rs.member.link.Err
	if rs.launched != nil {
		m.Number = rs.launched.Number
	}
	return m
}
