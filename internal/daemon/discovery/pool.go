package discovery

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// Pool is a host's membership in the gossip pool of all hosts with the same launch token. Only launched hosts have one.
type Pool struct {
	path    string
	port    string
	peers   *gossip.Pool
	targets *gossip.Targets
	log     *slog.Logger
	// identity signs the host's notices. It is nil until the host is a member.
	identity *auth.Identity
	// Notice returns the host's current notice, without its number.
	Notice func() gossip.Notice
	// address returns the host's current address. at is the address that was last announced.
	address func() string
	at      string

	mu     sync.Mutex
	record Record
}

// currentRecord returns the launch record.
func (c *Pool) currentRecord() Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.record
}

// OpenPool starts listening for gossip from other hosts.
func OpenPool(cfg *config.Config, r Record, log *slog.Logger, identity *auth.Identity) (*Pool, error) {
	key, err := r.Key.For("gossip")
	if err != nil {
		return nil, err
	}
	_, port, err := net.SplitHostPort(cfg.MemberAddr)
	if err != nil {
		return nil, errdefs.Invalidf("member-addr %q: expected :PORT", cfg.MemberAddr)
	}
	address := func() string { return advertiseAddress(cfg, r.Targets) }
	settings := gossip.Config{Machine: r.Machine, Listen: cfg.MemberAddr, Advertise: address(), Key: key, Log: log}
	if identity != nil {
		settings.Sign, settings.Check = identity.SignNotice, identity.CheckNotice
	}
	c, err := gossip.Open(settings)
	if err != nil {
		return nil, err
	}
	role := &Pool{
		path: Path(cfg.DataDir), port: port, peers: c, targets: gossip.NewTargets(c, r.Targets, r.Learned), log: log, identity: identity, record: r,
		address: address, at: settings.Advertise,
	}
	if len(r.Others) > 0 { // the token is being replaced
		if err := role.SetRing(r.Ring()); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return role, nil
}

// advertiseAddress returns the address to advertise: the configured one, or else the host's address on the route to the first target.
func advertiseAddress(cfg *config.Config, targets []string) string {
	for _, set := range []string{cfg.NodeAddress, cfg.ClusterAdvertise} {
		if a, err := netip.ParseAddr(socket.Hostname(set)); err == nil {
			return a.String()
		}
	}
	for _, t := range targets {
		if a, err := netip.ParseAddr(socket.Hostname(t)); err == nil && !a.IsLoopback() {
			return socket.OwnAddress(t)
		}
	}
	return socket.OwnAddress(socket.DefaultRouteProbe)
}

// announceInterval is how often Run checks for a changed notice and for new peers to save.
const announceInterval = 500 * time.Millisecond

// refuteInterval limits how often a host replaces the notice of its clone, which does the same while it runs.
const refuteInterval = 5 * time.Second

// Run dials the targets and announces this host until ctx is done.
func (c *Pool) Run(ctx context.Context) {
	var dialing sync.WaitGroup
	defer dialing.Wait()
	dialing.Go(func() { c.targets.Run(ctx) })
	tick := time.NewTicker(announceInterval)
	defer tick.Stop()
	number := c.currentRecord().Number
	if number != Founder && c.identity != nil && c.identity.Member().Role == types.RoleServer {
		dialing.Go(func() { c.watchFounder(ctx) })
	}
	var told gossip.Notice
	var by string
	var announced time.Time
	for {
		c.announceAddress(ctx)
		now := c.Notice()
		now.Number = number
		serial := ""
		if c.identity != nil {
			serial = c.identity.Serial()
		}
		if !reflect.DeepEqual(now, told) || serial != by || c.peers.Superseded() && time.Since(announced) > refuteInterval {
			if err := c.peers.Announce(now); err != nil {
				c.log.WarnContext(ctx, "cannot announce this host to its peers", slog.Any("err", err))
			}
			told, by, announced = now, serial, time.Now()
		}
		c.savePeers(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// announceAddress announces the host's address if it has changed.
func (c *Pool) announceAddress(ctx context.Context) {
	now := c.address()
	if now == c.at || socket.IsLoopback(now) { // the host may briefly have no address
		return
	}
	c.log.InfoContext(ctx, "host address changed", slog.String("before", c.at), slog.String("now", now))
	if err := c.peers.Move(now); err != nil {
		c.log.WarnContext(ctx, "cannot announce the new address to peers; retrying", slog.Any("err", err))
		return
	}
	c.at = now
}

// savePeers saves the peers' addresses, so that the host can rejoin when its targets are gone.
func (c *Pool) savePeers(ctx context.Context) {
	learned := c.targets.Learned()
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Equal(learned, c.record.Learned) {
		return
	}
	c.record.Learned = learned
	if err := c.record.Write(c.path); err != nil {
		c.log.WarnContext(ctx, "cannot save peer addresses", slog.Any("err", err))
	}
}

// Servers returns the server addresses learned through gossip.
func (c *Pool) Servers() []string {
	var out []string
	for _, p := range c.peers.Peers() {
		if p.Member.Role == types.RoleServer {
			out = append(out, p.Servers...)
		}
	}
	return out
}

// change updates the targets that the host dials.
func (c *Pool) change(ask client.ChangeTargetsRequest) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.record
	if err := changeTargets(&next, ask, c.port); err != nil {
		return err
	}
	if err := next.Write(c.path); err != nil {
		return err
	}
	c.record = next
	c.targets.Set(next.Targets)
	return nil
}

func changeTargets(r *Record, ask client.ChangeTargetsRequest, port string) error {
	r.Learned = slices.Clone(r.Learned)
	had, err := hostPorts(r.Targets, port) // earlier versions did not normalize them
	if err != nil {
		return err
	}
	r.Targets = nil
	r.Connect(had, false)
	connect, err := hostPorts(ask.Connect, port)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(connect, mistyped); i >= 0 {
		return errdefs.Invalidf("host %.80q is not a valid IPv4 address: expected four numbers from 0 to 255, or a hostname", ask.Connect[i])
	}
	forget, err := hostPorts(ask.Forget, port)
	if err != nil {
		return err
	}
	r.Connect(connect, ask.Replace)
	return r.Forget(forget)
}

// mistyped reports whether a host consists of digits and dots, and so is not a name, but is not a valid address either.
func mistyped(at string) bool {
	host := socket.Hostname(at)
	_, err := netip.ParseAddr(host)
	return err != nil && strings.Contains(host, ".") && strings.Trim(host, "0123456789.") == ""
}

func hostPorts(hosts []string, port string) ([]string, error) {
	var out []string
	for _, h := range hosts {
		at, err := gossip.HostPort(h, port)
		if err != nil {
			return nil, err
		}
		out = append(out, at)
	}
	return out, nil
}

// ChangeTargets updates the targets of a data directory, whether or not its daemon is running. It returns ErrNotFound if the host was not
// launched, or if a host to forget is not a target.
func ChangeTargets(ctx context.Context, cfg *config.Config, ask client.ChangeTargetsRequest) error {
	if _, running := datadir.HolderOf(cfg.DataDir); running {
		return client.NewLocal(datadir.SocketPath(cfg.DataDir)).ChangeTargets(ctx, ask)
	}
	r, err := Read(Path(cfg.DataDir))
	if err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(cfg.MemberAddr) // validated when the settings were loaded
	if err := changeTargets(&r, ask, port); err != nil {
		return err
	}
	return r.Write(Path(cfg.DataDir))
}

// ServeTargets handles a ChangeTargets request. c is nil on a host that was not launched.
func (c *Pool) ServeTargets(w http.ResponseWriter, r *http.Request) {
	var ask client.ChangeTargetsRequest
	err := httpio.Read(w, r, &ask)
	if err == nil && c == nil {
		err = errdefs.NotFoundf("this host was not launched, so it connects only to its server: targets apply to hosts started with `cloister launch`")
	}
	if err == nil {
		err = c.change(ask)
	}
	if err != nil {
		httpio.Fail(w, err)
		return
	}
	_ = httpio.Empty(w) // the client may have disconnected
}

// Describe adds the host's targets and peers to m.
func (c *Pool) Describe(m *client.LocalHost) {
	if c == nil {
		return
	}
	m.Number = c.currentRecord().Number
	for _, t := range c.targets.List() {
		m.Targets = append(m.Targets, describeTarget(t))
	}
	for _, p := range c.peers.Roster() {
		m.Peers = append(m.Peers, describePeer(p))
	}
}

func describeTarget(t gossip.Target) client.LaunchTarget {
	out := client.LaunchTarget{Host: t.Host, State: "not reached"}
	switch {
	case t.Self:
		out.State = "self"
	case t.Reached:
		out.State = "reached"
	case !t.Tried:
		out.State = "dialing"
	case t.Err != nil:
		out.Reason = t.Err.Error()
	}
	return out
}

func describePeer(p gossip.Peer) client.LaunchPeer {
	out := client.LaunchPeer{Number: p.Number, Name: p.Name, Address: p.Address, State: "waiting", Version: p.Version, Reason: p.Rejected}
	if p.Member != (types.Member{}) {
		out.Member = p.Member.String()
	}
	switch {
	case p.Rejected != "":
		out.State = "not believed"
	case p.Signed && !p.Online:
		out.State = "away"
	case p.Signed:
		out.State = "member"
	}
	return out
}

// File is the name of the launch record in the data directory.
const File = "launch.json"

// Path returns the path of a data directory's launch record.
func Path(dataDir string) string {
	return filepath.Join(dataDir, File)
}

// SetRing saves a new key ring and uses it for gossip.
func (c *Pool) SetRing(ring Ring) error {
	spoken := make([][]byte, 0, len(ring))
	for _, k := range ring {
		key, err := k.For("gossip")
		if err != nil {
			return err
		}
		spoken = append(spoken, key)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.record
	if err := next.SetRing(ring); err != nil {
		return err
	}
	if err := next.Write(c.path); err != nil {
		return err
	}
	c.record = next
	return c.peers.Rekey(spoken)
}

// setServers saves the highest launch ID that becomes a server.
func (c *Pool) setServers(n uint32) error {
	return c.update(func(r *Record) { r.Servers = n })
}

// update changes the record and saves it.
func (c *Pool) update(change func(*Record)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.record)
	return c.record.Write(c.path)
}

// RingSum returns the hash of the current key ring, or nil if the host was not launched.
func (c *Pool) RingSum() []byte {
	if c == nil {
		return nil
	}
	r := c.currentRecord()
	return r.Ring().Sum()
}

// Peers returns the known peers.
func (c *Pool) Peers() []gossip.Peer { return c.peers.Peers() }

// Close stops listening for gossip.
func (c *Pool) Close() error { return c.peers.Close() }
