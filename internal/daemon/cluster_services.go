package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// buildHub registers the server's services for the cluster port.
func (s *serverRole) buildHub(ctx context.Context) error {
	rs, c, ctl := s.host, s.cluster, s.Server
	calls, joins := http.NewServeMux(), http.NewServeMux()
	serve := func(path string, h http.Handler, roles ...types.Role) { calls.Handle(path, fromMember(h, roles...)) }
	path, h := nodev1connect.NewNodeServiceHandler(ctl.Nodes, wire.WithCodes())
	serve(path, h, types.RoleNode)
	path, h = proxyv1connect.NewRouteServiceHandler(ctl.Routing.RouteService(link.MemberFrom, ctl.Sandboxes.Wake), wire.WithCodes())
	serve(path, h, types.RoleProxy)
	path, h = clusterv1connect.NewMemberServiceHandler(ctl.Membership, wire.WithCodes())
	serve(path, h, types.RoleNode, types.RoleProxy)
	if rs.cfg.ACME {
		serve("GET "+acme.Path, acme.FromStore(s.store.Documents(acme.DocumentKind)), types.RoleProxy)
	}
	path, h = clusterv1connect.NewJoinServiceHandler(ctl.Membership, wire.WithCodes())
	joins.Handle(path, discovery.WithTLSState(h))
	joins.Handle(clusterv1connect.NewServerServiceHandler(ctl.Servers, wire.WithCodes()))
	if err := s.admitLaunched(ctx); err != nil {
		return err
	}
	c.hub = link.NewHub(link.HubConfig{
		Self: c.identity.Member(), TLS: c.identity.ServerTLS(), ClientTLS: c.identity.ClientTLS, JoinTLS: c.identity.JoinTLS(), Identify: auth.MemberOf,
		Join: joins, RPC: calls, Logger: rs.log, OnUp: s.linkUp, OnDown: s.linkDown, Origins: memberOrigins{s.store, rs.log},
		OnDuplicate: func(p link.Peer, rejected netip.Addr) { s.noteDuplicate(context.WithoutCancel(ctx), p, rejected) },
	})
	c.links = &links{hub: c.hub, reach: link.NewNodeDialer(link.NodeDialerConfig{TLS: c.identity.ClientTLS, Via: c.hub}), route: ctl.Routing.NodeRoute}
	s.clients.links.Store(c.links)
	promauto.With(s.metrics).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_listed_proxies_missing", Help: "Number of proxies in the proxies setting that are not reporting. Each suspends idle timeouts for up to an hour.",
	}, func() float64 { return float64(ctl.Routing.ProxiesMissing()) })
	return nil
}

// membersExpected reports whether the cluster port is needed. It always is on a launched server and on one without a node. Otherwise it is
// needed if a valid join token or a member exists, or if former servers must learn that this one has continued without them.
func (s *serverRole) membersExpected(ctx context.Context) (bool, error) {
	if !s.host.Roles.Node || s.host.launched != nil {
		return true, nil
	}
	if format, err := s.store.Format(ctx); err != nil || format >= store.FormatDocuments {
		return err == nil, err
	}
	members, err := s.store.Members(ctx)
	if err != nil {
		return false, fmt.Errorf("read members: %w", err)
	}
	tokens, err := s.store.Tokens(ctx)
	if err != nil {
		return false, fmt.Errorf("read join tokens: %w", err)
	}
	now := time.Now()
	for i := range tokens {
		if !tokens[i].Ended(now) {
			return true, nil
		}
	}
	return len(members) > 0, nil
}

func (s *serverRole) linkUp(p link.Peer) {
	if p.Role == types.RoleNode {
		s.Nodes.NodeReachable(types.NodeID(p.ID))
	}
	if p.Dialed != "" {
		s.Routing.ProxyReached(p.Dialed, p.ID)
	}
}

// linkDown stops scheduling to a disconnected node until its next report.
func (s *serverRole) linkDown(p link.Peer) {
	if p.Role == types.RoleNode {
		s.Nodes.NodeUnreachable(types.NodeID(p.ID))
	}
}

// originTimeout keeps a slow store from delaying a link.
const originTimeout = time.Second

// memberOrigins stores the addresses of links in the members' records.
type memberOrigins struct {
	store *store.Store
	log   *slog.Logger
}

// Origin returns the zero value if the record cannot be read.
func (mo memberOrigins) Origin(ctx context.Context, m types.Member) link.Origin {
	ctx, cancel := context.WithTimeout(ctx, originTimeout)
	defer cancel()
	record, _ := mo.store.Member(ctx, m)
	host, _ := netip.ParseAddr(record.LinkedFrom)
	copied, _ := netip.ParseAddr(record.CopyAt)
	return link.Origin{Host: host, Copy: copied}
}

// SetOrigin logs a failure.
func (mo memberOrigins) SetOrigin(ctx context.Context, m types.Member, o link.Origin) {
	ctx, cancel := context.WithTimeout(ctx, originTimeout)
	defer cancel()
	if err := mo.store.SetMemberOrigin(ctx, m, string(o.Host.AppendTo(nil)), string(o.Copy.AppendTo(nil))); err != nil {
		mo.log.LogAttrs(ctx, slog.LevelDebug, "address of the link not stored", slog.String("member", m.String()), slog.Any("err", err))
	}
}

// noteDuplicate records that two hosts claim one identity.
func (s *serverRole) noteDuplicate(ctx context.Context, p link.Peer, rejected netip.Addr) {
	name := p.ID
	all, _ := s.store.Members(ctx) // the ID is enough otherwise
	if at := slices.IndexFunc(all, func(m store.Member) bool { return m.ID == p.ID }); at >= 0 {
		name = all[at].Name
	}
	e := cluster.Event{
		Type: "member_duplicated", Fields: map[string]string{"connected": p.Remote.Addr().String(), "rejected": rejected.String()},
		Message: fmt.Sprintf("two hosts claim to be %s %s: %s stays connected, %s is rejected; run `cloister leave` on the copy, then join it with a new token",
			p.Role, name, p.Remote.Addr(), rejected),
	}
	if p.Role == types.RoleNode {
		e.NodeID = types.NodeID(p.ID)
	}
	s.Cluster.Emit(ctx, e)
}

// addLocal lets other members reach this process's node through the server.
func (c *clusterRole) addLocal(n *nodeRole) {
	c.hub.AddLocal(n.agent.NodeID(), link.Handlers{Guest: n.dialFor, Artifact: n.artifacts})
}
