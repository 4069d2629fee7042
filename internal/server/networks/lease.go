package networks

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// A node's prefix is 1/1024 of the range, but has between minLease and maxLease host bits.
	leaseShare         = 10
	minLease, maxLease = 4, 10
)

// leaseBits returns the length of the prefixes that nodes get.
func leaseBits(of netip.Prefix) int {
	return 32 - min(max(32-of.Bits()-leaseShare, minLease), maxLease)
}

// lease allocates a prefix for a node that has none, or that uses half of its addresses. The caller holds the node's opLock.
func (ns *Manager) lease(ctx context.Context, n *node) error {
	ns.mu.Lock()
	part := n.record
	used, room := 0, 0
	for _, m := range ns.members {
		if m.Node == part.Node {
			used++
		}
	}
	for _, p := range part.Prefixes {
		room += 1 << (32 - p.Bits())
	}
	ns.mu.Unlock()
	if used*2 < room {
		return nil
	}
	err := ns.extend(ctx, n)
	if room > 0 && errors.Is(err, errdefs.ErrExhausted) {
		return nil // the node continues with its current prefixes
	}
	return err
}

// extend allocates one more prefix for a node. The caller holds the node's opLock. Errors: ErrExhausted.
func (ns *Manager) extend(ctx context.Context, n *node) error {
	ns.mu.Lock()
	part := n.record
	next, found := n.unconfirmed, n.unconfirmed.IsValid()
	if !found {
		next, found = ns.free()
	}
	if !found {
		ns.mu.Unlock()
		return errdefs.Exhaustedf("overlay-range %s is fully allocated to nodes; remove nodes that no longer exist, or set a larger range", ns.cfg.Range)
	}
	before := part.Prefixes
	part.Prefixes = append(slices.Clone(before), next)
	n.record = part // reserve the prefix before the store write
	ns.mu.Unlock()
	err := ns.cfg.Records.PutNetworkNode(ctx, part)
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if n.unconfirmed = (netip.Prefix{}); err != nil {
		n.record.Prefixes, n.unconfirmed = before, next
	}
	return err
}

const (
	// leaseGrace is how long the prefixes of a removed node stay unused, because other nodes may still have the old configuration.
	leaseGrace = time.Hour
	// nearlyFull is the allocated percentage of the range that triggers a warning.
	nearlyFull = 80
)

// reclaim frees the prefixes of removed nodes after leaseGrace, once no sandbox has an address in them.
func (ns *Manager) reclaim(ctx context.Context, now time.Time) error {
	there := map[types.NodeID]struct{}{vmPseudoNode: {}}
	for _, n := range ns.cluster.Nodes.List(now) {
		there[n.ID] = struct{}{}
	}
	var changed, gone []types.NetworkNode
	ns.mu.Lock()
	for id, n := range ns.nodes {
		_, is := there[id]
		switch {
		case is != n.record.GoneAt.IsZero():
			n.record.GoneAt = time.Time{}
			if !is {
				n.record.GoneAt = now.UTC()
			}
			changed = append(changed, n.record)
		case !is && now.Sub(n.record.GoneAt) >= leaseGrace && !ns.inUse(n.record.Prefixes) && ns.cluster.MayDelete(ctx) == nil:
			gone = append(gone, n.record)
		}
	}
	ns.mu.Unlock()
	var errs []error
	for _, part := range changed {
		errs = append(errs, ns.cfg.Records.PutNetworkNode(ctx, part))
	}
	for _, part := range gone {
		if err := ns.cfg.Records.DeleteNetworkNode(ctx, part.Node); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			errs = append(errs, err)
			continue
		}
		ns.mu.Lock()
		delete(ns.nodes, part.Node)
		ns.mu.Unlock()
	}
	return errors.Join(errs...)
}

// inUse reports whether a member has an address in the prefixes. It requires mu.
func (ns *Manager) inUse(prefixes []netip.Prefix) bool {
	for _, m := range ns.members {
		if slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(m.Address) }) {
			return true
		}
	}
	return false
}

// RangeWarning returns a warning if most of the range is allocated, and otherwise "".
func (ns *Manager) RangeWarning() string {
	if ns.cfg.Records == nil {
		return ""
	}
	ns.mu.Lock()
	given := 0
	for _, n := range ns.nodes {
		for _, p := range n.record.Prefixes {
			given += 1 << (32 - p.Bits())
		}
	}
	ns.mu.Unlock()
	percent := given * 100 >> (32 - ns.cfg.Range.Bits())
	if percent < nearlyFull {
		return ""
	}
	return fmt.Sprintf("%d %% of overlay-range %s is allocated to nodes; when it is full, new nodes cannot run sandboxes in networks: set a larger range", percent, ns.cfg.Range)
}

// warnIfFull emits one event when the range becomes nearly full.
func (ns *Manager) warnIfFull(ctx context.Context) {
	filling := ns.RangeWarning()
	ns.mu.Lock()
	news := filling != "" && !ns.full
	ns.full = filling != ""
	ns.mu.Unlock()
	if news {
		ns.cluster.Emit(ctx, cluster.Event{Type: "networks_filling", Message: filling})
	}
}

// free returns a prefix that overlaps no allocated one. Prefixes from before the range was enlarged can be smaller. It requires mu.
func (ns *Manager) free() (netip.Prefix, bool) {
	var taken []netip.Prefix
	for _, n := range ns.nodes {
		taken = append(taken, n.record.Prefixes...)
		if n.unconfirmed.IsValid() {
			taken = append(taken, n.unconfirmed)
		}
	}
	bits := leaseBits(ns.cfg.Range)
	base := ns.cfg.Range.Masked().Addr().As4()
	count, fromEnd := uint32(1)<<(bits-ns.cfg.Range.Bits()), ns.cluster.Restoring.Load()
	for i := range count {
		if fromEnd { // nodes that have not reconnected may have received the first free prefixes after the backup
			i = count - 1 - i
		}
		b := base
		binary.BigEndian.PutUint32(b[:], binary.BigEndian.Uint32(b[:])+i<<(32-bits))
		p := netip.PrefixFrom(netip.AddrFrom4(b), bits)
		if !slices.ContainsFunc(taken, p.Overlaps) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}
