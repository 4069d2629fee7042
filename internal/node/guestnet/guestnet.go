package guestnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Config holds the settings of a Manager.
type Config struct {
	// Range is the pool of guest addresses, an IPv4 prefix of 8 to 28 bits. Each sandbox uses two addresses, so a /16 fits 32,766
	// sandboxes.
	Range netip.Prefix
	// Name is the node's ID, 6 characters of a-z and 0-9. It is part of the name of everything that the Manager creates.
	Name string
	// PoolSize is how many networks Run creates in advance. With 0, each one is created on demand.
	PoolSize int
	// Denied lists additional destinations that guests must not reach, such as the host's private networks. It may cover Range, because
	// responses to the host are still allowed.
	Denied []netip.Prefix
	// Resolvers are the guests' DNS servers. Their port 53 is reachable even if they share an address with a metadata service, which is
	// always denied.
	Resolvers []netip.Addr
	// MaxConnections limits one guest's entries in the host's shared connection tracking table. Further connections are dropped. 0 means no
	// limit.
	MaxConnections int
	// MaxAllConnections is the same limit for all guests together. 0 means three quarters of the host's conntrack limit.
	MaxAllConnections int
	// MTU is the MTU of the guests' links in bytes. 0 means that of the uplink.
	MTU    int
	Logger *slog.Logger
}

// Policy is what a sandbox may do on the network.
type Policy struct {
	// Project selects the private services. See SetServices.
	Project types.Project
	// AllowInternet permits outbound connections. Without it, even open connections are cut, and only the host can reach the sandbox.
	AllowInternet bool
	// Rules, if not nil, decide instead of AllowInternet. They must be valid. The firewall enforces their addresses, and redirects the traffic
	// that their names decide to the Filter. They never open the host or Config.Denied.
	Rules *types.EgressRules
	// Member is the sandbox's membership in an overlay network. It has no address if there is none. Only members of the same network can
	// reach the sandbox.
	Member types.NetworkMember
	// Starting drops new connections from the network, so that clients retransmit. Until the engine has taken over the link,
	// the namespace's kernel would refuse them.
	Starting bool
	// Aliased means that the guest has Member.Address on eth0. Acquire assigns it; before SetPolicy, the engine must.
	Aliased bool
}

// Attachment is the network of one sandbox.
type Attachment struct {
	SandboxID types.SandboxID `json:"sandbox_id"`
	// NetNS is the path of the namespace, for the engine that starts the guest. It is valid until Release or the exit of this process.
	// After that, the namespace is reachable only through the guest's processes.
	NetNS string `json:"netns"`
	// Link is the name of the host's end of the link.
	Link      string     `json:"link"`
	GuestAddr netip.Addr `json:"guest_addr"`
	// Gateway is the host's address on the link, from which it dials the guest.
	Gateway netip.Addr `json:"gateway"`
	// Aliased means that Acquire has applied Policy.Aliased, which requires the overlay.
	Aliased bool `json:"aliased,omitempty"`
}

// Usage counts the networks of a node.
type Usage struct {
	// Attached networks belong to sandboxes, and Ready ones are in the pool. Capacity is how many the range fits.
	Attached, Ready, Capacity int
}

const minBuilders, maxBuilders = 4, 16

// slot is one created network.
type slot struct {
	index int
	ns    netns.NsHandle // None for an adopted one
}

// Manager creates, assigns and deletes the networks of a node's sandboxes.
type Manager struct {
	cfg   Config
	plan  plan
	log   *slog.Logger
	host  netns.NsHandle
	wire  *wire
	fw    *firewall
	drops dropReader
	// builders limits how many threads create networks concurrently. The kernel serializes much of that work.
	builders chan struct{}
	// wake triggers a check of the pool in Run.
	wake chan struct{}
	// staleAdded signals that stale or restricted has a new address.
	staleAdded chan struct{}
	// beforeCut is nil unless BeforeCut has set it.
	beforeCut func(guest netip.Addr)

	mu       sync.Mutex
	indexes  *indexAllocator
	attached map[types.SandboxID]*slot // nil while it is being created
	ready    []*slot
	released []*releasedSlot
	prepared bool
	// stale has the addresses whose connections are to be checked: links of released members, and members on other nodes.
	stale map[netip.Addr]struct{}
	// restricted has the guests whose outbound rules have changed since their connections were last checked.
	restricted []netip.Addr
}

// releasedSlot is a released network whose link the kernel may not have deleted yet.
type releasedSlot struct {
	index   int
	checked int
}

// New validates the configuration and opens netlink. It changes nothing on the host. Call Close when done.
func New(cfg Config) (*Manager, error) {
	p, err := newPlan(cfg.Range, cfg.Name)
	if err != nil {
		return nil, err
	}
	if cfg.PoolSize < 0 || cfg.PoolSize > p.capacity()/2 {
		return nil, errdefs.Invalidf("network pool of %d: expected 0 to %d, half the capacity of range %s", cfg.PoolSize, p.capacity()/2, p.prefix)
	}
	if cfg.MaxConnections < 0 || cfg.MaxConnections > 1<<24 {
		return nil, errdefs.Invalidf("connections per guest %d: expected 0 (no limit) to %d", cfg.MaxConnections, 1<<24)
	}
	if cfg.MaxAllConnections < 0 || cfg.MaxAllConnections > 1<<30 {
		return nil, errdefs.Invalidf("connections of all guests %d: expected 0 (three quarters of the host's conntrack limit) to %d", cfg.MaxAllConnections, 1<<30)
	}
	if cfg.MTU != 0 && (cfg.MTU < 576 || cfg.MTU > 65535) {
		return nil, errdefs.Invalidf("guest MTU %d: expected 0 (the uplink's MTU) or 576 to 65535", cfg.MTU)
	}
	host, err := netns.Get()
	if err != nil {
		return nil, fmt.Errorf("open the host's network namespace: %w", err)
	}
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		_ = host.Close() // nothing was written
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	rules := ruleSet{plan: p, denied: cfg.Denied, resolvers: cfg.Resolvers, connections: cfg.MaxConnections}
	return &Manager{
		cfg: cfg, plan: p, log: log, host: host,
		wire:     &wire{plan: p, host: host, nl: nl, mtu: cfg.MTU},
		fw:       newFirewall(rules, cfg.MaxAllConnections, host),
		builders: make(chan struct{}, min(types.ScaleByCPUs(minBuilders, runtime.GOMAXPROCS(0)), maxBuilders)),
		wake:     make(chan struct{}, 1),
		indexes:  newIndexAllocator(1, p.capacity(), rand.IntN(p.capacity())), //nolint:gosec // not a secret: spreads the addresses
		attached: make(map[types.SandboxID]*slot),
		stale:    make(map[netip.Addr]struct{}), staleAdded: make(chan struct{}, 1),
	}, nil
}

// Close frees the Manager's own resources. The networks of running sandboxes stay, because their processes keep them alive.
func (m *Manager) Close() {
	m.mu.Lock()
	ready := m.ready
	m.ready = nil
	var open []netns.NsHandle
	for _, s := range m.attached {
		if s != nil {
			open = append(open, s.ns)
		}
	}
	clear(m.attached)
	m.mu.Unlock()
	for _, s := range ready {
		open = append(open, s.ns)
	}
	for i := range open {
		closeNamespace(&open[i])
	}
	m.fw.close()
	m.drops.mu.Lock()
	m.drops.disconnect()
	m.drops.mu.Unlock()
	m.wire.nl.Close()
	_ = m.host.Close() // nothing was written
}

// Usage returns the current counts.
func (m *Manager) Usage() Usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Usage{Attached: len(m.attached), Ready: len(m.ready), Capacity: m.plan.capacity()}
}

// Acquire assigns a network to a sandbox. It returns ErrConflict if the sandbox already has one, and ErrExhausted if the range is full.
// Taking a network from the pool changes at most one element of the rules. Creating one takes a few milliseconds.
func (m *Manager) Acquire(ctx context.Context, id types.SandboxID, p Policy) (Attachment, error) {
	if err := m.prepare(ctx); err != nil {
		return Attachment{}, err
	}
	s, err := m.reserve(id)
	if err != nil {
		return Attachment{}, err
	}
	if s == nil {
		s, err = m.make(ctx)
	}
	if p.Aliased = p.alias().IsValid() && m.fw.hasOverlay(); err == nil && p.Aliased {
		err = m.wire.assignAlias(s, p.alias())
	}
	if err == nil {
		err = m.fw.put(m.plan.link(s.index), newPermit(m.plan.guest(s.index), p))
	}
	m.mu.Lock()
	if err == nil {
		m.attached[id] = s
	} else {
		delete(m.attached, id)
	}
	if 2*len(m.ready) < m.cfg.PoolSize { // otherwise the next tick refills, because the new sandbox needs the CPU first
		m.nudge()
	}
	m.mu.Unlock()
	if err != nil {
		return Attachment{}, errors.Join(fmt.Errorf("create the network of sandbox %s: %w", id, err), m.discard(s))
	}
	a := m.describe(id, s)
	a.Aliased = p.Aliased
	return a, nil
}

// reserve registers the sandbox and takes a network from the pool, if there is one.
func (m *Manager) reserve(id types.SandboxID) (*slot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, has := m.attached[id]; has {
		return nil, errdefs.Conflictf("sandbox %s already has a network", id)
	}
	m.attached[id] = nil
	if len(m.ready) == 0 {
		return nil, nil //nolint:nilnil // an empty pool is not an error
	}
	s := m.ready[0]
	m.ready = m.ready[1:]
	return s, nil
}

// make creates a network. It tries other indexes if the link of an earlier sandbox still exists.
func (m *Manager) make(ctx context.Context) (*slot, error) {
	select {
	case m.builders <- struct{}{}:
		defer func() { <-m.builders }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	for range 8 {
		m.mu.Lock()
		index, ok := m.indexes.take()
		if !ok {
			index, ok = m.takeReleased()
		}
		attached := len(m.attached)
		m.mu.Unlock()
		if !ok {
			return nil, errdefs.Exhaustedf("all %d addresses of range %s are in use, %d by sandboxes", m.plan.capacity(), m.plan.prefix, attached)
		}
		ns, err := m.wire.build(index)
		if err == nil {
			return &slot{index: index, ns: ns}, nil
		}
		m.mu.Lock()
		m.indexes.free(index)
		m.mu.Unlock()
		if !errors.Is(err, unix.EEXIST) {
			return nil, err
		}
	}
	return nil, errdefs.Unavailablef("links of stopped sandboxes are still being removed")
}

// takeReleased takes the index that was released first, for use when no other is free. The caller holds mu.
func (m *Manager) takeReleased() (int, bool) {
	if len(m.released) == 0 {
		return 0, false
	}
	l := m.released[0]
	m.released = m.released[1:]
	return l.index, true
}

// discard deletes a network that no sandbox uses.
func (m *Manager) discard(s *slot) error {
	if s == nil {
		return nil
	}
	translated, err := m.fw.drop(m.plan.link(s.index))
	if translated {
		m.CheckPeers(m.plan.guest(s.index))
	}
	closeNamespace(&s.ns)
	m.mu.Lock()
	m.released = append(m.released, &releasedSlot{index: s.index})
	m.mu.Unlock()
	return err
}

// SetPolicy changes a sandbox's policy. It applies to open connections immediately.
func (m *Manager) SetPolicy(_ context.Context, id types.SandboxID, p Policy) error {
	m.mu.Lock()
	s := m.attached[id]
	m.mu.Unlock()
	if s == nil {
		return errdefs.NotFoundf("sandbox %s has no network", id)
	}
	if err := errors.Join(m.wire.reachAlias(s.index, p.alias()), m.fw.put(m.plan.link(s.index), newPermit(m.plan.guest(s.index), p))); err != nil {
		return fmt.Errorf("set network policy of sandbox %s: %w", id, err)
	}
	if p.Rules != nil {
		m.checkDenied(m.plan.guest(s.index))
	}
	return nil
}

// GuestAddr returns the address of a sandbox's link, if it has a network.
func (m *Manager) GuestAddr(id types.SandboxID) (netip.Addr, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.attached[id]
	if s == nil {
		return netip.Addr{}, false
	}
	return m.plan.guest(s.index), true
}

// Adopt takes over a network that an earlier process created and whose guest is still running. It returns ErrNotFound if the network is
// gone, ErrInvalid if it belongs to another node, and ErrConflict if another sandbox has it.
func (m *Manager) Adopt(_ context.Context, a Attachment, p Policy) error {
	index, err := m.plan.indexOf(a.GuestAddr)
	if err != nil {
		return fmt.Errorf("adopt network of sandbox %s: %w", a.SandboxID, err)
	}
	if want := m.plan.link(index); a.Link != want {
		return errdefs.Invalidf("adopt network of sandbox %s: link %.40q, expected %s", a.SandboxID, a.Link, want)
	}
	number, err := m.wire.find(index)
	if err != nil {
		return fmt.Errorf("adopt network of sandbox %s: %w", a.SandboxID, err)
	}
	if number == 0 {
		return errdefs.NotFoundf("adopt network of sandbox %s: link %s is gone", a.SandboxID, a.Link)
	}
	m.mu.Lock()
	_, has := m.attached[a.SandboxID]
	if has || !m.indexes.claim(index) {
		m.mu.Unlock()
		return errdefs.Conflictf("adopt network of sandbox %s: %s is in use, or the sandbox has a network", a.SandboxID, a.GuestAddr)
	}
	m.attached[a.SandboxID] = &slot{index: index, ns: netns.None()}
	prepared := m.prepared
	m.mu.Unlock()
	want := newPermit(m.plan.guest(index), p)
	if !prepared {
		m.fw.expect(a.Link, want) // Sweep replaces the table once, for all of them
		return nil
	}
	if err := m.fw.put(a.Link, want); err != nil {
		return fmt.Errorf("adopt network of sandbox %s: %w", a.SandboxID, err)
	}
	return nil
}

// Release deletes a sandbox's network. The kernel removes the link and the namespace in the background once the guest's processes have
// exited. Releasing a missing network is not an error.
func (m *Manager) Release(_ context.Context, id types.SandboxID) error {
	m.mu.Lock()
	s := m.attached[id]
	if s != nil {
		delete(m.attached, id)
	}
	m.mu.Unlock()
	if s == nil {
		return nil
	}
	err := m.discard(s)
	m.nudge()
	if err != nil {
		return fmt.Errorf("release network of sandbox %s: %w", id, err)
	}
	return nil
}

// nudge wakes Run. Pending wake-ups are coalesced.
func (m *Manager) nudge() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

func (m *Manager) describe(id types.SandboxID, s *slot) Attachment {
	return Attachment{
		SandboxID: id,
		NetNS:     fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(s.ns)),
		Link:      m.plan.link(s.index),
		GuestAddr: m.plan.guest(s.index),
		Gateway:   m.plan.gateway(s.index),
	}
}

func closeNamespace(ns *netns.NsHandle) {
	if ns.IsOpen() {
		_ = ns.Close() // nothing was written
	}
}
