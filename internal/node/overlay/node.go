package overlay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Config holds the settings of a Node. All fields except Advertise, Dial, MemberOf, Log and Confine are required.
type Config struct {
	// Manager provides the networks of individual sandboxes.
	*guestnet.Manager
	// Dir stores the node's key and the last configuration from a server. It is created on first use.
	Dir string
	// Listen is the UDP HOST:PORT for overlay traffic. It is opened only once there are peers.
	Listen string
	// Advertise returns the HOST:PORT at which other nodes can currently reach that port, or "" if they cannot. It may be nil.
	Advertise func() string
	// Resolvers are the upstream DNS servers. In a Node, mu guards them.
	Resolvers []netip.Addr
	// Dial connects to another node's peer endpoint through a server, and MemberOf identifies the caller of such a request. If Dial is nil,
	// there is no relay, and nodes must reach each other directly.
	Dial     func(ctx context.Context, node types.NodeID) (net.Conn, error)
	MemberOf func(ctx context.Context) (types.Member, bool)
	// Program is the path of this binary, which runs the tunnel in a separate process.
	Program string
	// Confine limits the resources of such a process.
	Confine func(pid int) error
	Log     *slog.Logger
}

func (c *Config) advertised() string {
	if c.Advertise == nil {
		return ""
	}
	return c.Advertise()
}

// Node is a node's side of the overlay. It extends guestnet.Manager with network membership.
type Node struct {
	*guestnet.Manager
	cfg    Config
	tunnel *tunnel
	paths  *paths
	free   addresses
	// logQuery may be nil. See LogQueries.
	logQuery func(guest netip.Addr, e types.EgressEntry)

	// applyMu is held while a configuration is applied.
	applyMu sync.Mutex
	state   state

	mu         sync.RWMutex
	links      map[types.SandboxID]attached
	byLinkAddr map[netip.Addr]types.SandboxID // by link address
	// remote are the members on other nodes, by network.
	remote map[string][]types.NetworkMember
	// paused are the paused members that a connection resumes, by network.
	paused map[string][]types.NetworkMember
	// named are the names that resolve to addresses other than sandboxes, by network.
	named map[string][]types.NetworkMember
	// linked maps a network to the other networks that it may reach.
	linked map[string][]string
	// tunnelErr is why the tunnel is down, or nil.
	tunnelErr error
	// refused is why the node cannot have members, or nil.
	refused error
	// resolver is the address of the node's DNS server. It is invalid while there are no networks.
	resolver netip.Addr
	within   netip.Prefix  // all members' addresses
	changed  chan struct{} // capacity 1; the resolver's address has changed
	syncNow  chan struct{} // capacity 1; triggers a sync of the tunnel
}

// attached is a sandbox with a link to this host.
type attached struct {
	guest    netip.Addr
	member   types.NetworkMember
	internet bool
	aliased  bool // see guestnet.Policy
	// rules decide instead of internet, unless they are nil.
	rules *policy.Policy
}

// New returns a Node with the saved configuration. It changes nothing on the host except through the Manager.
func New(cfg Config) (*Node, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	n := &Node{
		Manager: cfg.Manager, cfg: cfg, links: make(map[types.SandboxID]attached), byLinkAddr: make(map[netip.Addr]types.SandboxID), changed: make(chan struct{}, 1), syncNow: make(chan struct{}, 1),
		tunnel: &tunnel{node: types.NodeID(cfg.NodeName()), name: cfg.TunnelLink(), program: cfg.Program, listen: cfg.Listen, log: filepath.Join(cfg.Dir, "tunnel.log"), confine: cfg.Confine, mtu: cfg.UplinkMTU},
	}
	var err error
	if n.paths, err = newPaths(&n.cfg, n.wake); err != nil {
		return nil, err
	}
	n.tunnel.firstSeen = n.paths.firstSeen
	if n.state, err = readState(n.path()); err != nil {
		cfg.Log.Warn("saved overlay state is unreadable, waiting for a server to send it again", slog.Any("err", err))
		if n.state, err = newState(); err != nil {
			return nil, err
		}
	}
	if !n.state.View.Range.IsValid() {
		return n, nil
	}
	if n.refused = n.applyView(&n.state.View); n.refused != nil { // other sandboxes are not affected
		cfg.Log.Warn("this node cannot run sandboxes in networks", slog.Any("err", n.refused))
	}
	return n, nil
}

// Resolvers returns the current upstream DNS servers.
func (n *Node) Resolvers() []netip.Addr {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.cfg.Resolvers
}

// SetResolvers replaces them. See guestnet.Manager.
func (n *Node) SetResolvers(servers []netip.Addr) error {
	if err := n.Manager.SetResolvers(servers); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cfg.Resolvers = servers
	return nil
}

// wake triggers a sync of the tunnel in Run.
func (n *Node) wake() {
	select {
	case n.syncNow <- struct{}{}:
	default:
	}
}

func (n *Node) path() string { return filepath.Join(n.cfg.Dir, "overlay.json") }

// SetNetworks applies a server's configuration of the networks, and returns how other nodes can reach this one.
func (n *Node) SetNetworks(ctx context.Context, req *agentv1.SetNetworksRequest) (*agentv1.SetNetworksResponse, error) {
	v, err := readView(req)
	if err != nil {
		return nil, err
	}
	n.applyMu.Lock()
	defer n.applyMu.Unlock()
	v.keep(&n.state.View, req.GetUnheard())
	if v.Range != n.state.View.Range {
		err = n.checkRange(v.Range)
	}
	if err == nil {
		err = n.applyView(&v)
	}
	n.mu.Lock()
	n.refused = err
	n.mu.Unlock()
	if err != nil {
		return nil, err
	}
	next := n.state
	next.View = v
	if req.GetRenewKey() {
		if next.Key, err = wgtypes.GeneratePrivateKey(); err != nil {
			return nil, fmt.Errorf("generate a key: %w", err)
		}
	}
	if err := next.write(n.path()); err != nil {
		return nil, err
	}
	defer n.CheckPeers(v.changedSince(&n.state.View)...) // after the tunnel leads to their new nodes
	n.state = next
	if err := n.syncTunnel(ctx); err != nil {
		return nil, err
	}
	n.wake() // other nodes discover this one through its probes
	public := n.state.Key.PublicKey()
	return &agentv1.SetNetworksResponse{PublicKey: public[:], Endpoint: n.cfg.advertised()}, nil
}

// syncTunnel configures the tunnel with the current peers and paths. The caller holds applyMu.
func (n *Node) syncTunnel(ctx context.Context) error {
	now := n.state
	if !now.View.Plain { // unencrypted traffic is never relayed
		now.View.Peers = n.paths.withEndpoints(now.View.Peers)
	}
	n.tunnel.pathMTU = n.paths.mtu(now.View.Peers)
	err := n.tunnel.sync(ctx, &now)
	n.mu.Lock()
	n.tunnelErr = err
	n.mu.Unlock()
	return err
}

// checkRange rejects a range that overlaps addresses in use on the host. Errors: ErrConflict.
func (n *Node) checkRange(p netip.Prefix) error {
	found, err := guestnet.Conflicts(guestnet.ForOverlay, p, n.NodeName())
	if err != nil {
		return err
	}
	for _, c := range found {
		if c.Kind != "resolver" {
			return errdefs.Conflictf("%s: %s", c.Text, c.Remedy)
		}
	}
	return nil
}

// applyView applies a view to the firewall and the address allocator.
func (n *Node) applyView(v *view) error {
	n.free.set(v.Prefixes, v.Taken)
	if len(v.Prefixes) == 0 {
		return nil // the node cannot have members yet
	}
	away, asleep, named := byNetwork(v.Members), byNetwork(v.Asleep), byNetwork(v.Names)
	resolver := offset(v.Prefixes[0], 0)
	n.mu.Lock()
	moved := n.resolver != resolver
	n.remote, n.paused, n.named, n.resolver, n.within, n.linked = away, asleep, named, resolver, v.Range, v.Linked
	n.mu.Unlock()
	if moved {
		select {
		case n.changed <- struct{}{}:
		default:
		}
	}
	if err := n.SetOverlay(guestnet.Overlay{Range: v.Range, Resolver: resolver}); err != nil {
		return err
	}
	if err := n.SetExposure(v.exposure(types.NodeID(n.NodeName()))); err != nil {
		return err
	}
	return errors.Join(n.SetPausedMembers(networksOf(v.Asleep)), n.SetRemoteMembers(networksOf(v.Members)))
}

// networksOf maps the members' addresses to their networks.
func networksOf(members []types.NetworkMember) map[netip.Addr]string {
	out := make(map[netip.Addr]string, len(members))
	for i := range members {
		out[members[i].Address] = members[i].NetworkKey()
	}
	return out
}

// Address allocates an overlay address that is not in used. The sandbox keeps it for its lifetime. Errors: ErrUnavailable if no server has
// assigned addresses or they conflict with the host's; ErrExhausted.
func (n *Node) Address(used map[string]struct{}) (netip.Addr, error) {
	n.mu.RLock()
	refused := n.refused
	n.mu.RUnlock()
	if refused != nil {
		return netip.Addr{}, errdefs.Unavailablef("node %s cannot run sandboxes in networks: %v", n.NodeName(), refused)
	}
	return n.free.take(used, time.Now())
}

// Acquire gives a sandbox its network. See guestnet.Manager.
func (n *Node) Acquire(ctx context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error) {
	a, err := n.Manager.Acquire(ctx, id, p)
	if err == nil {
		n.attach(id, a.GuestAddr, p)
	}
	return a, err
}

// Adopt takes over the network of a running sandbox. See guestnet.Manager.
func (n *Node) Adopt(ctx context.Context, a guestnet.Attachment, p guestnet.Policy) error {
	err := n.Manager.Adopt(ctx, a, p)
	if err == nil {
		n.attach(a.SandboxID, a.GuestAddr, p)
	}
	return err
}

// SetPolicy changes a sandbox's policy, including its network membership. See guestnet.Manager.
func (n *Node) SetPolicy(ctx context.Context, id types.SandboxID, p guestnet.Policy) error {
	err := n.Manager.SetPolicy(ctx, id, p)
	if err == nil {
		n.mu.RLock()
		guest := n.links[id].guest
		n.mu.RUnlock()
		n.attach(id, guest, p)
	}
	return err
}

// Release deletes a sandbox's network. See guestnet.Manager.
func (n *Node) Release(ctx context.Context, id types.SandboxID) error {
	n.mu.Lock()
	delete(n.byLinkAddr, n.links[id].guest)
	delete(n.links, id)
	n.mu.Unlock()
	if n.Manager == nil {
		return nil
	}
	return n.Manager.Release(ctx, id)
}

func (n *Node) attach(id types.SandboxID, guest netip.Addr, p guestnet.Policy) {
	a := attached{guest: guest, member: p.Member, internet: p.AllowInternet, aliased: p.Aliased}
	if p.Rules != nil && p.Member.Address.IsValid() {
		a.rules = policy.New(p.Rules)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[id] = a
	n.byLinkAddr[guest] = id
}

// clientAt returns the sandbox whose link has the address.
func (n *Node) clientAt(guest netip.Addr) (attached, bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	a, known := n.links[n.byLinkAddr[guest]]
	return a, known && a.member.Address.IsValid()
}

// find resolves a name for a member: in its own network, or else in the first linked network that has the name.
func (n *Node) find(of *types.NetworkMember, name string) []netip.Addr {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, network := range append([]string{of.NetworkKey()}, n.linked[of.NetworkKey()]...) {
		if found := n.findIn(network, name); len(found) > 0 {
			return found
		}
	}
	return nil
}

// findIn returns the addresses of a network's members that have the given name or ID. Members that are paused, or whose node does not
// respond, are returned only if there are no others. The caller holds mu.
func (n *Node) findIn(network, name string) []netip.Addr {
	var out, silent []netip.Addr
	if name == "" {
		return nil
	}
	add := func(m *types.NetworkMember) {
		switch {
		case m.NetworkKey() != network || !strings.EqualFold(m.Name, name) && !strings.EqualFold(string(m.ID), name):
		case m.Silent:
			silent = append(silent, m.Address)
		default:
			out = append(out, m.Address)
		}
	}
	for _, a := range n.links {
		add(&a.member)
	}
	for _, m := range n.remote[network] {
		if _, here := n.links[m.ID]; !here {
			add(&m)
		}
	}
	for _, m := range n.named[network] {
		add(&m)
	}
	for _, m := range n.paused[network] {
		if _, here := n.links[m.ID]; !here {
			m.Silent = true
			add(&m)
		}
	}
	if len(out) == 0 {
		out = silent
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// syncInterval is how often the tunnel is synced.
const syncInterval = 250 * time.Millisecond

// Run runs the Manager, serves DNS and maintains the tunnel until ctx is done. The tunnel stays up afterwards, because sandboxes keep
// running.
func (n *Node) Run(ctx context.Context) error {
	var loops sync.WaitGroup
	defer loops.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	loops.Go(func() { n.runDNS(ctx) })
	loops.Go(func() { n.runTunnel(ctx) })
	return n.Manager.Run(ctx)
}

// runTunnel syncs the tunnel until ctx is done.
func (n *Node) runTunnel(ctx context.Context) {
	defer n.paths.close()
	tick := time.NewTicker(syncInterval)
	defer tick.Stop()
	for failed := false; ; {
		n.applyMu.Lock()
		now := n.state
		n.applyMu.Unlock()
		n.paths.sync(ctx, &now)
		n.applyMu.Lock()
		err := n.syncTunnel(ctx)
		n.applyMu.Unlock()
		if err != nil && !failed && ctx.Err() == nil {
			n.cfg.Log.WarnContext(ctx, "tunnel to other nodes is down, retrying", slog.Any("err", err))
		}
		failed = err != nil
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-n.syncNow:
		}
	}
}

// Purge removes the node's overlay and the Manager's networks from the host.
func (n *Node) Purge(ctx context.Context) error {
	err := errors.Join(n.tunnel.remove(), n.stopFallbackDNS())
	if n.state.View.Range.IsValid() && len(n.state.View.Prefixes) > 0 {
		err = errors.Join(err, unroute(offset(n.state.View.Prefixes[0], 0)))
	}
	if err != nil {
		return fmt.Errorf("remove the tunnel to other nodes: %w", err)
	}
	return n.Manager.Purge(ctx)
}
