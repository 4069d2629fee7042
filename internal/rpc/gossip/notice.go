package gossip

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
)

const (
	// maxNotice limits a signed notice to one packet, in bytes, so that it spreads quickly.
	maxNotice = 1250
	// maxReceived limits the stored notices, and maxSeen the hashes used for deduplication.
	maxReceived, maxSeen = 8192, 1 << 16
)

// Notice is a host's description of itself.
type Notice struct {
	Machine string
	// Number is the number that the host was launched with.
	Number uint32
	Name   string
	// Servers are the HOST:PORT addresses that accept joins, and ClusterID is the host's cluster. Both are empty until it has joined one.
	Servers   []string
	ClusterID string
	Version   string
	// LaunchedAt is when the host was launched, by its own clock.
	LaunchedAt time.Time
	// Creates means that the host was launched with --create, and has no cluster yet.
	Creates bool
}

// Peer is a host whose notice was received.
type Peer struct {
	Notice
	// Member is the verified signer. It is the zero value if the notice is unsigned or this host cannot verify it.
	Member types.Member
	// Signed means that the notice has a signature. A host that has not joined cannot verify it.
	Signed bool
	// Rejected is why the notice failed verification, or "".
	Rejected string
	// Address is the host's last known address. Online means that it currently responds.
	Address string
	Online  bool
	Self    bool

	sequence uint64
}

// receivedNotice is a notice and the result of its verification.
type receivedNotice struct {
	peer     Peer
	sequence uint64
	raw      *clusterv1.Notice
}

// Announce broadcasts this host's notice, replacing the previous one.
func (c *Pool) Announce(n Notice) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	sequence := max(c.last+1, uint64(time.Now().UnixMicro()))
	body, err := proto.Marshal(&clusterv1.NoticeBody{
		Machine: c.cfg.Machine, Number: n.Number, Name: n.Name, Servers: n.Servers, ClusterId: n.ClusterID, Version: n.Version, Sequence: sequence,
		LaunchedAt: n.LaunchedAt.UnixMicro(), Creates: n.Creates,
	})
	if err != nil {
		return fmt.Errorf("encode notice: %w", err)
	}
	raw := &clusterv1.Notice{Body: body}
	if c.cfg.Sign != nil {
		if raw.Certificate, raw.Signature, err = c.cfg.Sign(body); err != nil {
			return err
		}
	}
	if size := proto.Size(raw); size > maxNotice {
		return errdefs.Invalidf("this host's gossip notice has %d bytes, and the limit is %d: choose a shorter name", size, maxNotice)
	}
	c.own, c.last, c.superseded = raw, sequence, false
	c.spread(c.cfg.Machine, raw)
	return nil
}

// Superseded reports whether peers have a newer notice with this host's identity than its own, such as that of a clone. The next Announce
// replaces it.
func (c *Pool) Superseded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.superseded
}

// takeOwn processes a notice with this host's identity. A member ignores those that are not signed, because they cannot replace its own.
func (c *Pool) takeOwn(h *receivedNotice) {
	if c.cfg.Sign != nil && !h.peer.trusted() || h.sequence > math.MaxInt64 { // the next sequence number must not overflow
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if h.sequence > c.last {
		c.last, c.superseded = h.sequence, true
	}
}

// spread queues a notice for broadcast, replacing an earlier one of the same origin.
func (c *Pool) spread(origin string, raw *clusterv1.Notice) {
	text, err := proto.Marshal(raw)
	if err != nil {
		c.cfg.Log.Warn("cannot encode gossip notice", slog.Any("err", err))
		return
	}
	c.queue.QueueBroadcast(&broadcast{origin: origin, text: text})
}

// broadcast is a queued notice.
type broadcast struct {
	origin string
	text   []byte
}

// Invalidates reports whether b replaces other.
func (b *broadcast) Invalidates(other memberlist.Broadcast) bool {
	o, ok := other.(*broadcast)
	return ok && o.origin == b.origin
}

// Name returns the origin.
func (b *broadcast) Name() string { return b.origin }

// Message returns the encoded notice.
func (b *broadcast) Message() []byte { return b.text }

// Finished is called after the last retransmission.
func (b *broadcast) Finished() {}

var _ memberlist.NamedBroadcast = (*broadcast)(nil)

// take processes a received notice and rebroadcasts it if it is new.
func (c *Pool) take(raw *clusterv1.Notice) {
	sum := sha256.Sum256(bytes.Join([][]byte{raw.GetBody(), raw.GetCertificate(), raw.GetSignature()}, []byte{0}))
	c.mu.Lock()
	_, known := c.seen[sum]
	if len(c.seen) >= maxSeen {
		clear(c.seen)
	}
	c.seen[sum] = struct{}{}
	c.mu.Unlock()
	if known {
		return
	}
	h := &receivedNotice{raw: raw}
	var body clusterv1.NoticeBody
	if proto.Size(raw) > maxNotice || proto.Unmarshal(raw.GetBody(), &body) != nil || body.GetMachine() == "" {
		return
	}
	h.sequence = body.GetSequence()
	h.peer = Peer{Signed: len(raw.GetSignature()) > 0, Notice: Notice{
		Machine: body.GetMachine(), Number: body.GetNumber(), Name: body.GetName(), Servers: body.GetServers(), ClusterID: body.GetClusterId(), Version: body.GetVersion(),
		LaunchedAt: time.UnixMicro(body.GetLaunchedAt()), Creates: body.GetCreates(),
	}}
	c.verify(h)
	if h.peer.Machine == c.cfg.Machine {
		c.takeOwn(h)
	} else if c.store(h) {
		c.notify()
	}
}

// verify checks a notice's signature and records the result.
func (c *Pool) verify(h *receivedNotice) {
	if c.cfg.Check == nil || !h.peer.Signed {
		return
	}
	m, err := c.cfg.Check(h.raw.GetBody(), h.raw.GetCertificate(), h.raw.GetSignature())
	if err != nil {
		h.peer.Rejected = err.Error()
		return
	}
	h.peer.Member = m
}

// origin returns the key under which a notice is stored. Only a member can replace its own notice, and a rejected notice replaces no valid
// one.
func (h *receivedNotice) origin() string {
	switch {
	case h.peer.Rejected != "":
		return "refused/" + h.peer.Machine
	case h.peer.Member != types.Member{}:
		return h.peer.Member.String()
	}
	return "machine/" + h.peer.Machine
}

// store stores a notice if it is newer than the current one of its origin, and reports whether it did.
func (c *Pool) store(h *receivedNotice) bool {
	at := h.origin()
	c.mu.Lock()
	defer c.mu.Unlock()
	before, known := c.received[at]
	if known && before.sequence >= h.sequence || !known && len(c.received) >= maxReceived {
		return false
	}
	c.received[at] = h
	if h.peer.Rejected != "" {
		c.cfg.Log.Warn("gossip notice failed verification", slog.String("machine", h.peer.Machine), slog.String("name", h.peer.Name), slog.String("why", h.peer.Rejected))
		return true
	}
	c.spread(at, h.raw)
	return true
}

// lost reports whether a host went offline without having joined. It may have been reset, so it is no longer listed.
func (h *receivedNotice) lost(online map[string]string) bool {
	_, is := online[h.peer.Machine]
	return !is && !h.peer.Signed
}

// onlineAddresses returns the address of each online host. It omits this host's own identity from before a reset, which memberlist may
// still consider online.
func (c *Pool) onlineAddresses() map[string]string {
	online := make(map[string]string)
	for _, n := range c.members() {
		if at := n.Address(); at != c.Address() || n.Name == c.cfg.Machine {
			online[n.Name] = at
		}
	}
	return online
}

// Peers returns all known hosts, sorted by number and name. It omits offline hosts that never joined. For a host that has since joined or
// rejoined, it returns only the member's entry.
func (c *Pool) Peers() []Peer {
	online := c.onlineAddresses()
	c.mu.Lock()
	defer c.mu.Unlock()
	members := make(map[string]uint64) // with each member's latest sequence number
	for _, h := range c.received {
		if h.peer.Signed && h.peer.Rejected == "" {
			members[h.peer.Machine] = max(members[h.peer.Machine], h.sequence)
		}
	}
	out := make([]Peer, 0, len(c.received))
	for _, h := range c.received {
		p := h.peer
		p.sequence = h.sequence
		last, is := members[p.Machine]
		over := p.Rejected != "" && h.sequence < last // from before it rejoined
		if is && (!p.Signed || over) || h.lost(online) {
			continue
		}
		if at, is := online[p.Machine]; is {
			p.Address, p.Online = at, true
		}
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b Peer) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Machine, b.Machine))
	})
	return out
}

// Roster returns one current entry per host, for display: that of a member if it is still one, otherwise the latest notice. It omits
// an offline host whose number another member has taken.
func (c *Pool) Roster() []Peer {
	c.Reverify()
	var out []Peer
	index := make(map[string]int)
	for _, p := range c.Peers() {
		i, listed := index[p.Machine]
		switch {
		case !listed:
			index[p.Machine], out = len(out), append(out, p)
		case p.trusted() && !out[i].trusted(), p.trusted() == out[i].trusted() && p.sequence > out[i].sequence:
			out[i] = p
		}
	}
	all := slices.Clone(out)
	return slices.DeleteFunc(out, func(p Peer) bool { // no revocation names a removed server
		replaces := func(next Peer) bool {
			return next.trusted() && next.Number == p.Number && (next.Online || next.sequence > p.sequence)
		}
		return !p.Online && p.Number != 0 && slices.ContainsFunc(all, replaces)
	})
}

func (p *Peer) trusted() bool { return p.Signed && p.Rejected == "" }

// Reverify verifies all notices again. It drops those whose result has changed, such as those of removed or expired members, and those of
// offline hosts that are not members.
func (c *Pool) Reverify() {
	online := c.onlineAddresses()
	c.mu.Lock()
	all := maps.Clone(c.received)
	c.mu.Unlock()
	var gone []string
	for at, h := range all {
		_, is := online[h.peer.Machine]
		again := receivedNotice{peer: h.peer, raw: h.raw}
		if c.verify(&again); again.peer.Rejected != h.peer.Rejected || again.peer.Member != h.peer.Member || !is && (!h.peer.Signed || h.peer.Rejected != "") {
			gone = append(gone, at)
		}
	}
	if len(gone) == 0 {
		return
	}
	c.mu.Lock()
	for _, at := range gone {
		if c.received[at] == all[at] {
			delete(c.received, at)
		}
	}
	clear(c.seen) // so that notices which are valid by now are processed again
	c.mu.Unlock()
	c.notify()
}

func containsFold(text, part string) bool {
	return strings.Contains(strings.ToLower(text), strings.ToLower(part))
}
