// Package gossip lets hosts that were launched with the same shared secret discover each other.
//
// A Pool is one host's membership in the gossip pool. hashicorp/memberlist tracks which hosts are online and carries each host's Notice,
// encrypted with a key derived from the secret. Cluster members sign their notices, so other holders of the secret cannot impersonate them.
// Gossip is not authoritative: certificates determine cluster membership, and the server's records determine ownership.
//
// A Pool is safe for concurrent use. mu guards the received notices and is never held across I/O or a call into memberlist.
package gossip

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
)

// Config configures a Pool. Machine, Listen and Key are required.
type Config struct {
	// Machine is this host's unique ID. It is independent of the host's name and address.
	Machine string
	// Listen is :PORT, for UDP and TCP.
	Listen string
	// Advertise is the address at which other hosts reach this one. If it is empty, it is detected.
	Advertise string
	// Key is the 32-byte key that encrypts all gossip.
	Key []byte
	// Sign signs this member's notices, and Check returns the signer of another host's. Both are nil on a host that has not joined, which
	// receives all notices but can verify none.
	Sign  func(body []byte) (certificate, signature []byte, err error)
	Check func(body, certificate, signature []byte) (types.Member, error)
	Log   *slog.Logger
	// transport replaces the network in simulations.
	transport memberlist.Transport
}

// label separates these packets from those of other memberlist users and of incompatible future versions.
const label = "cloister/1"

// dialTimeout is the timeout of one exchange with a host.
const dialTimeout = 5 * time.Second

// Pool is this host's membership in the gossip pool. The caller must call Close.
type Pool struct {
	cfg Config
	// list is nil until Open has created it, but memberlist's callbacks can run before that.
	list  atomic.Pointer[memberlist.Memberlist]
	keys  *memberlist.Keyring
	queue memberlist.TransmitLimitedQueue
	// parted means that Move has left the old address and failed to listen on the new one.
	parted bool
	// changed has capacity 1. It signals a new notice, or a host that joined or left.
	changed chan struct{}

	mu       sync.Mutex
	own      *clusterv1.Notice
	last     uint64 // sequence of own
	received map[string]*receivedNotice
	seen     map[[32]byte]struct{}
	// superseded means that last is the sequence of another notice with this host's identity.
	superseded bool
}

// Open starts listening. Errors: ErrConflict if the port is in use.
func Open(cfg Config) (*Pool, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	c := &Pool{cfg: cfg, changed: make(chan struct{}, 1), received: make(map[string]*receivedNotice), seen: make(map[[32]byte]struct{})}
	var err error
	if c.keys, err = memberlist.NewKeyring(nil, cfg.Key); err != nil {
		return nil, fmt.Errorf("create gossip keyring: %w", err)
	}
	c.queue = memberlist.TransmitLimitedQueue{RetransmitMult: memberlist.DefaultLANConfig().RetransmitMult, NumNodes: c.size}
	return c, c.listen(cfg.Advertise)
}

// listen starts memberlist and advertises the given address.
func (c *Pool) listen(advertise string) error {
	cfg, settings := &c.cfg, memberlist.DefaultLANConfig()
	settings.Name, settings.Label, settings.Keyring, settings.Transport = cfg.Machine, label, c.keys, cfg.transport
	settings.Delegate, settings.Events, settings.Conflict = (*delegate)(c), (*watcher)(c), (*watcher)(c)
	settings.TCPTimeout, settings.EnableCompression = dialTimeout, false // certificates do not compress
	settings.DeadNodeReclaimTime = time.Second                           // a host may return with another address
	settings.Logger = slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug)
	if cfg.transport != nil { // a thousand simulated hosts on two CPUs would declare each other dead
		settings.ProbeInterval, settings.PushPullInterval = time.Hour, 0
	} else {
		host, port, err := splitPort(cfg.Listen)
		if err != nil {
			return err
		}
		settings.BindAddr, settings.BindPort, settings.AdvertiseAddr, settings.AdvertisePort = host, port, advertise, port
	}
	list, err := memberlist.Create(settings)
	if err != nil {
		return errdefs.Conflictf("listen on %s for gossip from other hosts: %v; set member-addr to use another port", cfg.Listen, err)
	}
	c.list.Store(list)
	return nil
}

// partTimeout is the timeout for announcing that this host is leaving an address.
const partTimeout = time.Second

// Move advertises a new address. Known hosts appear online again once they are redialed. Do not call Close concurrently.
func (c *Pool) Move(advertise string) error {
	if list := c.list.Load(); !c.parted {
		if err := list.Leave(partTimeout); err != nil {
			c.cfg.Log.Info("cannot announce the address change; other hosts will detect it", slog.Any("err", err))
		}
		if err := list.Shutdown(); err != nil {
			return fmt.Errorf("stop gossip on the old address: %w", err)
		}
	}
	err := c.listen(advertise)
	c.parted = err != nil
	return err
}

// Rekey replaces the keyring. The first key encrypts, and all keys decrypt.
func (c *Pool) Rekey(keys [][]byte) error {
	if len(keys) == 0 {
		return errdefs.Invalidf("no gossip key")
	}
	for _, k := range keys {
		if err := c.keys.AddKey(k); err != nil {
			return fmt.Errorf("add gossip key: %w", err)
		}
	}
	if err := c.keys.UseKey(keys[0]); err != nil {
		return fmt.Errorf("change primary gossip key: %w", err)
	}
	for _, had := range slices.Clone(c.keys.GetKeys()) {
		if !slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, had) }) {
			if err := c.keys.RemoveKey(had); err != nil {
				return fmt.Errorf("remove gossip key: %w", err)
			}
		}
	}
	return nil
}

// splitPort parses :PORT or HOST:PORT.
func splitPort(at string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(at)
	if err == nil {
		port, err = strconv.Atoi(text)
	}
	if err != nil {
		return "", 0, errdefs.Invalidf("member-addr %.80q: expected :PORT, such as :3007", at)
	}
	if host == "" {
		host = "0.0.0.0"
	}
	return host, port, nil
}

// Close stops gossip without an announcement. Other hosts detect the departure.
func (c *Pool) Close() error {
	if err := c.list.Load().Shutdown(); err != nil {
		return fmt.Errorf("stop gossip: %w", err)
	}
	return nil
}

// Changed returns a channel that receives a value after any change.
func (c *Pool) Changed() <-chan struct{} { return c.changed }

func (c *Pool) notify() {
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// size returns the number of online hosts, including this one.
func (c *Pool) size() int { return max(1, len(c.members())) }

// members returns the online hosts. It does not take mu, because the queue calls it under its own lock.
func (c *Pool) members() []*memberlist.Node {
	list := c.list.Load()
	if list == nil {
		return nil
	}
	return list.Members()
}

// Address returns the HOST:PORT at which other hosts reach this one.
func (c *Pool) Address() string { return c.list.Load().LocalNode().Address() }

// Responds pings a peer. Another host at the same address does not respond.
func (c *Pool) Responds(p *Peer) bool {
	at, err := net.ResolveUDPAddr("udp", p.Address)
	if err == nil {
		_, err = c.list.Load().Ping(p.Machine, at)
	}
	return err == nil
}

// errOtherKey is part of memberlist's message for a peer with another key. memberlist has no error value for it.
const errOtherKey = "could decrypt the message"

// Dial exchanges the full state with the host at IP:PORT. Errors: ErrDenied if it has another shared secret, ErrUnavailable if it does not
// respond.
func (c *Pool) Dial(ctx context.Context, address string) error {
	result := make(chan error, 1)
	go func() { // memberlist takes no context, but has its own timeout
		_, err := c.list.Load().Join([]string{address})
		result <- err
	}()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-result:
		return dialError(address, err)
	}
}

// causeOf extracts the cause from memberlist's message, which first lists its attempts and repeats the address.
func causeOf(address string, err error) string {
	text := err.Error()
	if at := strings.LastIndex(text, address+": "); at >= 0 {
		text = text[at+len(address)+2:]
	}
	return strings.TrimSpace(strings.TrimPrefix(text, "connect: "))
}

func dialError(address string, err error) error {
	switch {
	case err == nil:
		return nil
	case containsFold(err.Error(), errOtherKey):
		return errdefs.Deniedf("%s was launched with another token", address)
	}
	return errdefs.Unavailablef("no response from %s: %v", address, causeOf(address, err))
}
