package daemon

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/failover"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/internal/server/servers"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// groupRole is one of several servers: what it runs whether or not it leads.
type groupRole struct {
	host     *roles
	peer     *store.Peer
	files    *serverFiles
	standby  *servers.Standby
	elector  *failover.Elector
	tracker  *leader.Tracker
	listener net.Listener
	// address is the HOST:PORT at which other hosts reach listener.
	address addressTracker
	choices join.Choices
	// identity is the server's certificate without a term.
	identity *auth.Identity
	// proxy is the member of this host's proxy, or nil. That of its node is host.member.
	proxy *memberRole
	// eraChecked is closed once no reachable server was found to have a later era.
	eraChecked chan struct{}

	// ca is the cluster CA that issued identities, and caText its stored form. Only maintain changes them after the start.
	ca         *auth.RotatingCA
	caText     []byte
	identities []*auth.Identity
	// ringMu is held while the launch keys are applied.
	ringMu sync.Mutex
}

// explainRemoval adds advice to store.ErrRemoved, and returns any other error unchanged.
func explainRemoval(err error) error {
	if !errors.Is(err, store.ErrRemoved) {
		return err
	}
	return fmt.Errorf("%w: run `cloister join --role server` with a new token to add it again, or `cloister down --purge --force` to delete its data, "+
		"which includes the cluster's secrets", err)
}

// CheckNotRemoved returns store.ErrRemoved, with advice, if a data directory belongs to a removed server.
func CheckNotRemoved(dataDir string) error {
	return explainRemoval(store.CheckNotRemoved(datadir.StoreDir(dataDir)))
}

func (rs *roles) buildGroup(ctx context.Context) (err error) {
	g := &groupRole{host: rs, tracker: leader.Open(rs.path("server", termFile), rs.log), eraChecked: make(chan struct{})}
	rs.group = g
	if g.listener, err = listenTCP(ctx, "cluster-addr", rs.cfg.ClusterAddr); err != nil {
		return err
	}
	rs.closers = append(rs.closers, func() error { _ = g.listener.Close(); return nil }) // already closed if it was served
	if err := g.openStore(ctx); err != nil {
		return err
	}
	if g.files, err = rs.openServerFiles(ctx, g.peer.Local, true); err != nil {
		return err
	}
	rs.closers = append(rs.closers, g.files.history.Close)
	if err := g.reloadCA(ctx); err != nil {
		return fmt.Errorf("open the cluster CA: %w", err)
	}
	if g.identity, err = g.issue(types.RoleServer, g.peer.File.ID); err != nil {
		return err
	}
	local := http.NewServeMux()
	g.elector = failover.New(failover.Config{
		Peer: g.peer, Identity: g.identity, Tracker: g.tracker, Address: g.address.address, Build: g.buildPlane, Local: local, Log: rs.log,
		Receive: func(message []byte) error { return g.standby.ReceiveMirror(message) },
	})
	g.standby, err = servers.NewStandby(ctx, servers.StandbyConfig{
		Peer: g.peer, Peers: g.elector, History: g.files.history, Audit: g.files.audit, Dir: rs.path("server"), ImageDir: rs.path("server", "images"), Log: rs.log,
	})
	if err != nil {
		return err
	}
	local.HandleFunc("GET "+servers.ImagePath, g.standby.ServeImage)
	local.Handle("GET "+servers.UploadPath, templates.UploadHandler(rs.path("server", "uploads")))
	local.Handle(upgrade.Path, upgrades{rs}.newAgent())
	g.elector.Register(rs.metrics)
	return g.buildMembers(ctx)
}

// termFile is the name of the file, in the server's directory, with the highest term that its node and proxy have seen.
const termFile = "term.json"

func (g *groupRole) openStore(ctx context.Context) (err error) {
	rs, dir := g.host, datadir.StoreDir(g.host.cfg.DataDir)
	file, err := store.ReadPeerFile(dir)
	if err != nil {
		return err
	}
	if g.choices, err = join.ReadChoices(rs.cfg.DataDir); err != nil {
		return err
	}
	g.choices.Name = cmp.Or(g.choices.Name, rs.cfg.NodeName)
	g.address.find = func() string { return join.ServerAddress(rs.cfg, g.choices.Address, file.Via) }
	g.address.refresh()
	g.peer, err = store.OpenPeer(ctx, store.PeerConfig{
		Config: store.Config{Dir: dir, Logger: rs.log}, Listen: rs.cfg.StoreAddr, Address: withPort(g.address.address(), rs.cfg.StoreAddr),
	})
	if errors.Is(err, store.ErrRemoved) {
		return explainRemoval(err)
	}
	if err != nil {
		return fmt.Errorf("open store: %w", err)
	}
	rs.closers = append(rs.closers, g.peer.Close)
	return nil
}

// buildMembers builds the links of this host's node and proxy.
func (g *groupRole) buildMembers(ctx context.Context) error {
	rs := g.host
	build := func(role types.Role, id string) (*memberRole, error) {
		identity, err := g.issue(role, id)
		if err != nil {
			return nil, err
		}
		m := &memberRole{identity: identity, choices: g.choices, tracker: g.tracker, group: g}
		return m, rs.linkMember(ctx, m)
	}
	var err error
	if rs.Roles.Proxy {
		if g.proxy, err = build(types.RoleProxy, g.peer.File.ID); err != nil {
			return err
		}
	}
	if !rs.Roles.Node {
		return nil
	}
	node, err := datadir.NodeID(ctx, rs.cfg.DataDir, rs.lock.Holder.Node)
	if err == nil {
		rs.member, err = build(types.RoleNode, string(cmp.Or(node, types.NewNodeID())))
	}
	return err
}

// issue creates an identity that maintain renews.
func (g *groupRole) issue(role types.Role, id string) (*auth.Identity, error) {
	identity, err := g.ca.Issue(types.Member{Role: role, ID: id}, g.host.cfg.CertificateLife, nil)
	if err != nil {
		return nil, fmt.Errorf("issue the certificate of this host's %s: %w", role, err)
	}
	identity.Denied = g.peer.Local.Denied
	g.identities = append(g.identities, identity)
	return identity, nil
}

// reloadCA reads the cluster CA, and renews the certificates that are due or whose CA has been rotated.
func (g *groupRole) reloadCA(ctx context.Context) error {
	text, err := g.peer.Local.ReadSecret(ctx, clusterCASecret)
	if err != nil {
		return err
	}
	rotated := !bytes.Equal(text, g.caText)
	if rotated {
		if g.ca, err = auth.OpenRotatingCA(text, nil); err != nil { // only the leader advances a rotation
			return err
		}
	}
	for _, identity := range g.identities {
		if now := time.Now(); rotated || !identity.RenewAt(now, 0).After(now) {
			if err := g.ca.Reissue(identity, g.host.cfg.CertificateLife, nil); err != nil {
				return err
			}
		}
	}
	g.caText = text
	return nil
}

// linkAddresses returns the addresses that this host's node and proxy dial: the leader, and then this server, which passes them on.
func (g *groupRole) linkAddresses() []string {
	own := g.listener.Addr().String()
	if at, ok := g.listener.Addr().(*net.TCPAddr); ok && at.IP.IsUnspecified() {
		own = withPort("127.0.0.1:0", own)
	}
	if at := g.tracker.State().Leader; at != "" && at != g.address.address() {
		return []string{at, own}
	}
	return []string{own}
}

// describe updates a record with this server's current state.
func (g *groupRole) describe(s *types.Server) {
	rs := g.host
	s.ID, s.Name, s.Version, s.Settings, s.Node = g.peer.File.ID, g.choices.Name, rs.Version, rs.cfg.SharedSettings(), ""
	if at := g.address.address(); s.Address == "" || !socket.IsLoopback(socket.Hostname(at)) { // the host may have no address yet
		s.Address, s.StoreAddress = at, withPort(at, rs.cfg.StoreAddr)
	}
	if rs.member != nil {
		s.Node = types.NodeID(rs.member.identity.Member().ID)
	}
}

func (g *groupRole) start(ctx context.Context, loops *errgroup.Group) {
	g.files.start(ctx, loops)
	loops.Go(func() error { return explainRemoval(g.peer.Run(ctx)) })
	loops.Go(func() error { return g.watchEra(ctx) })
	loops.Go(func() error { return g.elector.Run(ctx) })
	loops.Go(func() error { return g.elector.Serve(ctx, g.listener) })
	for _, run := range []func(context.Context){g.standby.Run, g.address.run, g.maintain, g.publish} {
		loops.Go(func() error { run(ctx); return nil })
	}
	if g.proxy != nil {
		g.proxy.start(ctx, loops)
	}
}

// maintainInterval is how often a server applies the changes in its replica of the store.
const maintainInterval = time.Second

// maintain applies CA rotations, launch keys and revocations, until ctx is done.
func (g *groupRole) maintain(ctx context.Context) {
	for logged := ""; sleepUntil(ctx, time.Now().Add(maintainInterval)); {
		if m := g.host.member; m != nil && m.listener != nil {
			m.listener.Drop(func(m types.Member) bool { return g.peer.Local.Denied(m, "") })
		}
		if err := errors.Join(g.reloadCA(ctx), g.syncRing(ctx)); err != nil && ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			g.host.log.ErrorContext(ctx, "cannot update this server's certificates or launch keys; retrying", slog.Any("err", err))
		}
	}
}

// publish keeps this server's record current, until ctx is done. Writing it needs a quorum.
func (g *groupRole) publish(ctx context.Context) {
	var stored types.Server
	for again := true; again; again = sleepUntil(ctx, time.Now().Add(maintainInterval)) {
		now := stored
		g.describe(&now)
		if now.ID == stored.ID && now.Address == stored.Address && maps.Equal(now.Settings, stored.Settings) {
			continue
		}
		if err := g.peer.Local.UpdateServer(ctx, now.ID, g.describe); err == nil {
			stored = now
		} else if ctx.Err() == nil {
			g.host.log.DebugContext(ctx, "this server's record is not updated yet", slog.Any("err", err))
		}
	}
}

// retire hands the leadership to another server before the daemon stops, and gives this host's members time to link to it.
func (g *groupRole) retire(ctx context.Context) {
	led := g.elector.Leads()
	g.elector.Retire(ctx)
	linked := func(m *memberRole) bool { return m == nil || m.link.Connected() }
	for end := time.Now().Add(shutdownNoticeTimeout); led && (!linked(g.host.member) || !linked(g.proxy)) && time.Now().Before(end); {
		sleepUntil(ctx, time.Now().Add(tablePollInterval))
	}
}
