package daemon

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/failover"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/servers"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// settlePoll is how often a new leader checks whether the nodes have reported.
const settlePoll = 5 * time.Millisecond

// buildPlane builds the control plane for a term of this server.
func (g *groupRole) buildPlane(ctx context.Context, term *store.Term) (*failover.Plane, error) {
	if err := g.awaitEraCheck(ctx); err != nil {
		return nil, err
	}
	rs := g.host
	all, err := servers.Describe(ctx, term.Store)
	if err != nil {
		return nil, err
	}
	if err := servers.MayLead(all, rs.cfg.SharedSettings()); err != nil {
		return nil, err
	}
	writer, err := g.standby.NewWriter(ctx, term)
	if err != nil {
		return nil, err
	}
	s, err := rs.newServer(ctx, &planeConfig{
		store: term.Store, files: g.files, metrics: prometheus.NewRegistry(), id: g.peer.File.ID, term: term.Leader.Term, writer: writer,
		self: func() (self types.Server) { g.describe(&self); return self },
		leader: &servers.Leader{
			Term: term.Leader.Term, Writer: writer, Standby: g.standby, SharedFiles: g.sharedFiles,
			StepDown: func(to types.Server) { g.elector.StepDown(to.RaftID) },
		},
	})
	if err != nil {
		return nil, err
	}
	s.Liveness.Follow(s.Routing.Usage, s.nameOf)
	api, root := s.apiHandler(http.HandlerFunc(authorized)), http.NewServeMux()
	root.Handle("/", asAdmin(api))
	rs.handleRootRoutes(root, s)
	return &failover.Plane{
		API: api, Root: root, Standbys: s.Servers.Handler(), EndStreams: s.endStreams,
		Flush:  func(ctx context.Context) error { return errors.Join(s.Projects.FlushUsage(ctx), writer.Flush(ctx)) },
		Run:    func(ctx context.Context, members, ssh net.Listener) error { return s.lead(ctx, writer, members, ssh) },
		Settle: func(ctx context.Context) { s.settle(ctx, failedNode(all, term.Previous)) },
		Successor: func(ctx context.Context) (uint64, error) {
			next, err := s.Servers.Successor(ctx, "")
			return next.RaftID, err
		},
	}, nil
}

// failedNode returns the node on the previous leader's host, unless that leader has stepped down.
func failedNode(all []servers.Status, previous store.Leader) types.NodeID {
	if i := slices.IndexFunc(all, func(s servers.Status) bool { return s.ID == previous.Server }); i >= 0 && !previous.Resigned {
		return all[i].Node
	}
	return ""
}

// settle waits until the live nodes, except one that has probably failed, have reported to a new leader.
func (s *serverRole) settle(ctx context.Context, failed types.NodeID) {
	for end := s.Cluster.Started.Add(servers.InheritAfter); time.Now().Before(end); {
		ready := slices.ContainsFunc(s.Cluster.Nodes.List(time.Now()), func(n cluster.Node) bool { return s.Cluster.Nodes.IsReporting(n.ID) })
		if !s.Cluster.Nodes.HasUnlisted(time.Now(), failed) && (ready || !s.Cluster.Nodes.HasUnlisted(time.Now(), "")) {
			return
		}
		if !sleepUntil(ctx, time.Now().Add(settlePoll)) {
			return
		}
	}
}

// lead runs the control plane of a term until ctx is done.
func (s *serverRole) lead(ctx context.Context, writer *replication.Writer, members, ssh net.Listener) error {
	gateway, err := s.sshGateway(ctx)
	if err != nil {
		return err
	}
	s.host.leading.Store(s)
	defer s.host.leading.Store(nil)
	loops, ctx := errgroup.WithContext(ctx)
	s.cluster.opened <- members
	s.start(ctx, loops)
	loops.Go(func() error { writer.Run(ctx); return nil })
	loops.Go(func() error { return gateway.Serve(ctx, ssh) })
	loops.Go(func() error {
		if sleepUntil(ctx, s.Cluster.Started.Add(servers.InheritAfter)) { // a node that has the template may report late
			_ = bootstrap{s.host, s}.maintainTemplate(ctx) // it returns only when ctx is done
		}
		return nil
	})
	return loops.Wait()
}

// nameOf returns the name of a member. A server's proxy has that server's ID and name.
func (s *serverRole) nameOf(ctx context.Context, m types.Member) string {
	all, _ := s.store.Servers(ctx) // the name is only for display
	if i := slices.IndexFunc(all, func(one types.Server) bool { return one.ID == m.ID }); i >= 0 && m.Role == types.RoleProxy {
		return all[i].Name
	}
	return s.Membership.NameOf(ctx, m)
}

// sharedFiles returns the secrets that a new server needs.
func (g *groupRole) sharedFiles() (map[string][]byte, error) {
	out := make(map[string][]byte)
	for _, name := range join.SharedFiles() {
		text, err := os.ReadFile(g.host.path(name))
		if os.IsNotExist(err) && filepath.Dir(name) == localca.Dir {
			continue // this server runs without a local CA
		}
		if err != nil {
			return nil, err
		}
		out[name] = text
	}
	return out, nil
}
