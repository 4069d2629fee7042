package discovery

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
)

// founderInterval is how often a server checks host 1. It must be well below targetGrace.
const founderInterval = 500 * time.Millisecond

// watchFounder dials the address of host 1 whenever that host does not respond, until ctx is done. If it is launched again with an empty
// disk, it then learns of this cluster before it would create another.
func (c *Pool) watchFounder(ctx context.Context) {
	for retry.Wait(ctx, founderInterval) {
		peers := c.peers.Peers()
		i := slices.IndexFunc(peers, func(p gossip.Peer) bool { return p.Number == Founder && p.Online && c.peers.Responds(&p) })
		switch last := c.currentRecord().FounderAddress; {
		case i < 0 && last != "":
			_ = c.peers.Dial(ctx, last) // it is usually down
		case i < 0:
			c.targets.Redial() // another host has created the cluster, and host 1 may be among these
		case i >= 0 && peers[i].Address != last && peers[i].Signed:
			if err := c.update(func(r *Record) { r.FounderAddress = peers[i].Address }); err != nil {
				c.log.WarnContext(ctx, "cannot save the address of host 1", slog.Any("err", err))
			}
		}
	}
}

// stillCreates reports whether --create still applies. A host that has seen another creator must not take over while that one restarts as a
// server.
func (c *Pool) stillCreates() bool {
	peers := c.peers.Peers()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.record.Creates = c.record.Creates && creatorOf(&c.record, peers) == c.record.Number
	return c.record.Creates
}
