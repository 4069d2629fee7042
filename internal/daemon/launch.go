package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// readLaunch loads the launch record, if the host has one.
func (rs *roles) readLaunch(context.Context) error {
	r, err := discovery.Read(discovery.Path(rs.cfg.DataDir))
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	if err == nil {
		rs.launched = &r
	}
	return err
}

// buildPool joins the gossip pool of the hosts that share this host's launch token.
func (rs *roles) buildPool(context.Context) error {
	if rs.launched == nil {
		return nil
	}
	var identity *auth.Identity
	var servers func() []string
	switch {
	case rs.server != nil:
		identity, servers = rs.server.cluster.identity, rs.server.cluster.Servers
	case rs.group != nil:
		identity, servers = rs.group.identity, rs.group.tracker.Addresses
	default:
		identity, servers = rs.member.identity, rs.member.servers
	}
	c, err := discovery.OpenPool(rs.cfg, *rs.launched, rs.log, identity)
	if err != nil {
		return err
	}
	rs.closers = append(rs.closers, c.Close)
	c.Notice = func() gossip.Notice {
		return gossip.Notice{Name: rs.cfg.NodeName, Servers: servers(), ClusterID: identity.ClusterID(), Version: rs.Version}
	}
	if !rs.Roles.Server {
		rs.member.gossipServers = c.Servers
		rs.member.pool.Store(c)
	}
	rs.pool = c
	return nil
}

// check reports whether the server requests a certificate renewal now, and applies the launch keys in its response.
func (m *memberRole) check(ctx context.Context) (renew bool, err error) {
	for range 4 { // each step of a token rotation is acknowledged by the next request
		resp, err := m.members.CheckCertificate(ctx, &clusterv1.CheckCertificateRequest{Authority: m.identity.AuthorityPEM(), LaunchSum: m.pool.Load().RingSum()})
		if err != nil {
			return false, err
		}
		if len(resp.GetLaunchKeys()) == 0 {
			return resp.GetRenew(), nil
		}
		var ring discovery.Ring
		for _, k := range resp.GetLaunchKeys() {
			ring = append(ring, auth.LaunchKey(k))
		}
		if err := m.pool.Load().SetRing(ring); err != nil {
			return resp.GetRenew(), err
		}
		renew = resp.GetRenew()
	}
	return renew, nil
}

// ringDocument is the name of the document that has the launch keys of several servers.
const ringDocument = "launch-keys"

// admitLaunched lets hosts join with the launch token, if this server was launched.
func (s *serverRole) admitLaunched(ctx context.Context) error {
	rs := s.host
	if rs.launched == nil {
		return nil
	}
	ring, apply := rs.launched.Ring(), func(r discovery.Ring) error { return rs.pool.SetRing(r) }
	if rs.group != nil {
		shared := s.store.Documents(serverDocuments)
		var err error
		if ring, err = readRing(ctx, shared); errors.Is(err, errdefs.ErrNotFound) {
			ring = rs.launched.Ring() // it has not been rotated since there are several servers
		} else if err != nil {
			return err
		}
		apply = func(r discovery.Ring) error {
			text, err := json.Marshal(r)
			if err == nil {
				err = shared.Put(context.WithoutCancel(ctx), ringDocument, text)
			}
			return errors.Join(err, rs.group.syncRing(context.WithoutCancel(ctx)))
		}
	}
	s.keys = discovery.NewKeys(ring, apply)
	s.Membership.SetLaunch(rs.launched.Number, rs.launched.Servers, s.keys)
	return nil
}

func readRing(ctx context.Context, shared store.Documents) (ring discovery.Ring, err error) {
	text, err := shared.Get(ctx, ringDocument)
	if err != nil {
		return nil, err
	}
	return ring, json.Unmarshal(text, &ring)
}

// syncRing applies the launch keys that the leader has stored.
func (g *groupRole) syncRing(ctx context.Context) error {
	if g.host.pool == nil {
		return nil
	}
	g.ringMu.Lock()
	defer g.ringMu.Unlock()
	ring, err := readRing(ctx, g.peer.Local.Documents(serverDocuments))
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return nil
	case err != nil || bytes.Equal(ring.Sum(), g.host.pool.RingSum()):
		return err
	}
	return g.host.pool.SetRing(ring)
}

// serveTokenRotation rotates the launch token.
func (rs *roles) serveTokenRotation(w http.ResponseWriter, r *http.Request) {
	var ask client.ReplaceLaunchTokenRequest
	s, err := rs.leading.Load(), httpio.Read(w, r, &ask)
	switch {
	case err != nil:
	case s == nil && rs.launched != nil:
		err = errdefs.Unsupportedf("only the server can replace the launch token: run this command on the server")
	case s == nil || s.keys == nil:
		err = errdefs.NotFoundf("this host was not launched: use `cloister token create` to create join tokens")
	default:
		var next auth.LaunchKey
		if next, err = auth.NewLaunchKey(ask.Phrase); err == nil {
			err = s.keys.Replace(r.Context(), next, s.launchedMembers)
		}
		if err == nil {
			err = s.Membership.RevokeInvites(context.WithoutCancel(r.Context()))
		}
	}
	if err != nil {
		httpio.Fail(w, err)
		return
	}
	_ = httpio.Empty(w) // the client may have disconnected
}

// launchedMembers returns the launched members that are alive and connected to this server, with their names.
func (s *serverRole) launchedMembers() map[types.Member]string {
	out := make(map[types.Member]string)
	for _, p := range s.host.pool.Peers() {
		if p.Online && p.Member.Role != types.RoleServer && s.cluster.Connected(p.Member) {
			out[p.Member] = p.Name
		}
	}
	return out
}
