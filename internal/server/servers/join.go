package servers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// probeTimeout limits the test connection to a store port.
	probeTimeout = 3 * time.Second
	// maxField limits the texts of a join request, in bytes.
	maxField = 300
	// replaceTimeout limits the removal of a server that a launched host replaces.
	replaceTimeout = 20 * time.Second
)

// JoinServer admits a server. It implements clusterv1connect.ServerServiceHandler.
func (m *Manager) JoinServer(ctx context.Context, req *clusterv1.JoinServerRequest) (*clusterv1.JoinServerResponse, error) {
	resp, err := m.join(ctx, req)
	if err != nil && !errors.Is(err, errdefs.ErrUnavailable) {
		m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelWarn, "server join refused", slog.String("name", fmt.Sprintf("%.80s", req.GetName())), cluster.ErrAttr(err))
	}
	if err != nil {
		return nil, err
	}
	return resp, nil
}

func (m *Manager) join(ctx context.Context, req *clusterv1.JoinServerRequest) (*clusterv1.JoinServerResponse, error) {
	joiner, ask, err := m.readJoin(req)
	if err != nil {
		return nil, err
	}
	resp := &clusterv1.JoinServerResponse{StoreAddress: m.cfg.Self().StoreAddress, ChosenOverlay: m.cfg.ChosenOverlay}
	if resp.ClusterId, err = m.cfg.Store.ClusterID(ctx); err != nil {
		return nil, err
	}
	token, err := m.cfg.Store.CheckServerToken(ctx, ask, joiner.JoinedAt)
	if err != nil {
		return nil, err
	}
	m.admitting.Lock()
	defer m.admitting.Unlock()
	all, err := m.list(ctx)
	if err != nil {
		return nil, err
	}
	known, unknown := find(all.Servers, joiner.ID)
	if resp.IdTaken = unknown == nil && (m.cfg.Leader == nil || known.Name != joiner.Name); resp.GetIdTaken() {
		return resp, nil // a recovered or restored server has the ID of the cluster's first server
	}
	if resp.Member = unknown == nil && m.hasStarted(known.RaftID); resp.GetMember() {
		return resp, nil
	}
	if differs := differences(joiner.Settings, m.cfg.Self().Settings); len(differs) > 0 {
		return nil, errdefs.Invalidf("all servers must have the same settings, but on this host %s", strings.Join(differs, ", and "))
	}
	if err := m.checkApproved(ctx, &joiner, &token); err != nil {
		return nil, err
	}
	if unknown != nil {
		if known.Server, err = m.admit(ctx, joiner, ask, token, all.Servers); err != nil {
			return nil, err
		}
	}
	resp.Members = m.cfg.Store.InitialMembers(known.Server)
	resp.Files, err = m.cfg.Leader.SharedFiles()
	return resp, err
}

// readJoin validates a request without reading the store.
func (m *Manager) readJoin(req *clusterv1.JoinServerRequest) (s types.Server, ask store.Admission, err error) {
	s = types.Server{
		ID: req.GetId(), Name: req.GetName(), Version: req.GetVersion(), Address: req.GetAddress(), StoreAddress: req.GetStoreAddress(),
		Node: types.NodeID(req.GetNodeId()), LaunchID: req.GetNumber(), Settings: req.GetSettings(), JoinedAt: time.Now().UTC(),
	}
	if req.GetAdoptsOverlay() && m.cfg.ChosenOverlay != "" && s.Settings != nil {
		s.Settings["overlay-range"] = m.cfg.ChosenOverlay
	}
	ask.Member = store.Member{Role: types.RoleServer, ID: s.ID, Name: s.Name, KeyFingerprint: s.StoreAddress}
	if ask.TokenID, ask.TokenHash, err = m.cfg.ReadToken(req.GetToken()); err != nil {
		return s, ask, err
	}
	for _, at := range []string{s.Address, s.StoreAddress} {
		if u, err := url.Parse("https://" + at); err != nil || u.Host != at || u.Hostname() == "" || u.Port() == "" || len(at) > maxField || strings.ContainsAny(at, ",=") {
			return s, ask, errdefs.Invalidf("server address %.80q: expected HOST:PORT", at)
		}
	}
	if len(s.Version)+len(s.Node) > maxField {
		return s, ask, errdefs.Invalidf("version of %d bytes: the limit is %d", len(s.Version), maxField)
	}
	return s, ask, errors.Join(cluster.CheckNewHost(s.Version), types.CheckMember(ask.Member.Member()), store.CheckMemberName(s.Name))
}

// hasStarted reports whether an etcd member has run. A single server has.
func (m *Manager) hasStarted(raftID uint64) bool {
	return m.cfg.Leader == nil || slices.ContainsFunc(m.cfg.Store.RaftMembers(), func(r store.RaftMember) bool { return r.ID == raftID && r.Started })
}

// admit adds a server whose token is valid. It returns ErrInvalid if that host is not configured to be one. It requires admitting.
func (m *Manager) admit(ctx context.Context, joiner types.Server, ask store.Admission, token store.Token, all []Status) (types.Server, error) {
	if err := ProbeStorePort(ctx, joiner.StoreAddress); err != nil {
		return joiner, errdefs.Invalidf("server %s cannot reach this host's store port: %v", m.cfg.Self().Name, err)
	}
	all, err := m.vacate(ctx, &joiner, token, all)
	if err != nil {
		return joiner, err
	}
	if len(all) >= types.MaxServers {
		return joiner, errdefs.Conflictf("the cluster has %d servers, which is the limit: join this host as a node, or first remove a server", len(all))
	}
	if m.cfg.Leader == nil {
		if err := m.cfg.Grow(ctx, joiner); err != nil {
			return joiner, err
		}
		return joiner, errdefs.Unavailablef("server %s is restarting to replicate its store", m.cfg.Self().Name)
	}
	// etcd requires that the member list does not change before a new member has started.
	if slices.ContainsFunc(m.cfg.Store.RaftMembers(), func(r store.RaftMember) bool { return !r.Started }) {
		return joiner, errdefs.Unavailablef("another server is joining")
	}
	if err := m.storeAncestors(ctx, joiner.ID, &token); err != nil {
		return joiner, err
	}
	if joiner, err = m.cfg.Store.AddServer(ctx, joiner, ask, joiner.JoinedAt); err != nil {
		return joiner, err
	}
	m.emit(ctx, "server_joined", &joiner, "joined as a learner")
	return joiner, nil
}

// vacate checks that no server or node has the joiner's name, address or launch ID, and returns the remaining servers. A launched host
// replaces the dead server or node that had its launch ID. A token with Replace does so by name. It requires admitting.
func (m *Manager) vacate(ctx context.Context, joiner *types.Server, token store.Token, all []Status) ([]Status, error) {
	rest := make([]Status, 0, len(all))
	for i := range all {
		old := &all[i]
		switch same := token.ByLaunchToken && old.LaunchID == joiner.LaunchID || token.Replace && old.Name == joiner.Name; {
		case same && old.State == StateUnreachable && time.Since(m.cfg.Cluster.Started) > heartbeatTimeout:
			if err := m.replace(ctx, all, old, joiner); err != nil {
				return nil, err
			}
		case same && token.Replace:
			return nil, errdefs.Unavailablef("server %s still responds: choose another name with --node-name, or stop that server", old.Name)
		case same:
			return nil, errdefs.Unavailablef("server %s was launched with ID %d and still responds: launch this host with another --id, or stop that server", old.Name, old.LaunchID)
		case old.Name == joiner.Name || old.StoreAddress == joiner.StoreAddress:
			return nil, errdefs.Conflictf("server %s at %s has the same name or address: choose another with --node-name or, to replace it, use a token with --replace", old.Name, old.Address)
		default:
			rest = append(rest, *old)
		}
	}
	for _, n := range m.cfg.Cluster.Nodes.List(time.Now()) {
		if n.Name == joiner.Name && n.ID != joiner.Node {
			return nil, errdefs.Conflictf("the name %q is used by node %s: choose another with --node-name, or run `cloister node rm %[1]s` first", n.Name, n.ID)
		}
	}
	return rest, nil
}

func (m *Manager) replace(ctx context.Context, all []Status, old *Status, joiner *types.Server) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), replaceTimeout)
	defer cancel()
	if old.Node == joiner.Node {
		old.Node = "" // only the server's state was lost
	}
	if err := m.remove(ctx, all, old, false); err != nil {
		return fmt.Errorf("replace server %s: %w; `cloister server rm --force %[1]s` on another server abandons its data", old.Name, err)
	}
	return nil
}

// ProbeStorePort checks that this host can connect to a store port as etcd does.
func ProbeStorePort(ctx context.Context, address string) error {
	c, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("%w; open that port between the servers, or set the right address with --cluster-advertise", err)
	}
	return c.Close()
}

func (m *Manager) emit(ctx context.Context, kind string, s *types.Server, what string) {
	message := fmt.Sprintf("server %s %s", s.Name, what)
	m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelInfo, "servers changed", slog.String("change", message))
	m.cfg.Cluster.Emit(ctx, cluster.Event{Type: kind, Message: message, Fields: map[string]string{"server": s.ID, "name": s.Name}})
}
