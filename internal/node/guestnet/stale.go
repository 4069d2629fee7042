package guestnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A member that is paused, moved, rolled back or killed loses its TCP connections without sending a packet. This file finds
// these connections in the host's connection tracking, and has the peers on this node notified.

// CheckPeers resets the connections that guests of this node have with the given members on other nodes, unless they still work.
// It deletes the tracking entries of an address that is gone. Run does that in the background.
func (m *Manager) CheckPeers(addresses ...netip.Addr) {
	if len(addresses) == 0 {
		return
	}
	m.mu.Lock()
	for _, a := range addresses {
		m.stale[a] = struct{}{}
	}
	m.mu.Unlock()
	m.wakeResets()
}

// checkOrphans resets the connections of guests that exited while no Manager ran, and so were never released. Run does that in the
// background.
func (m *Manager) checkOrphans() error {
	var entries []*netlink.ConntrackFlow
	err := inNamespace(m.host, func() (err error) {
		entries, err = netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
		return err
	})
	if err != nil {
		return fmt.Errorf("list connection tracking entries: %w", err)
	}
	var orphans []netip.Addr
	m.mu.Lock()
	for _, entry := range entries {
		for _, side := range []*netlink.IPTuple{&entry.Forward, &entry.Reverse} {
			sender := flowOf(side).guest.Addr()
			if index, err := m.plan.indexOf(sender); err == nil && !m.indexes.holds(index) {
				orphans = append(orphans, sender)
			}
		}
	}
	m.mu.Unlock()
	m.CheckPeers(orphans...)
	return nil
}

// checkDenied resets the connections of a guest that its outbound rules deny. The firewall has already cut them, but the guest would not
// notice on an idle one. Run does that in the background.
func (m *Manager) checkDenied(guest netip.Addr) {
	m.mu.Lock()
	m.restricted = append(m.restricted, guest)
	m.mu.Unlock()
	m.wakeResets()
}

// BeforeCut sets a function that runs before the Manager deletes the tracking entries, and so the byte counts, of connections that a
// guest's new rules deny. Call it before Run.
func (m *Manager) BeforeCut(f func(guest netip.Addr)) { m.beforeCut = f }

// announceCuts extends denies to call beforeCut at the first denied connection of each guest. The entries have all been listed by then,
// so none that is deleted is newer than the call.
func (m *Manager) announceCuts(denies func(c flow, tcp bool) bool) func(c flow, tcp bool) bool {
	announced := make(map[netip.Addr]bool)
	return func(c flow, tcp bool) bool {
		denied := denies(c, tcp)
		if guest := c.guest.Addr(); denied && m.beforeCut != nil && !announced[guest] {
			announced[guest] = true
			m.beforeCut(guest)
		}
		return denied
	}
}

func (m *Manager) wakeResets() {
	select {
	case m.staleAdded <- struct{}{}:
	default:
	}
}

// resetStale handles the addresses that CheckPeers and checkDenied have queued, until ctx is done.
func (m *Manager) resetStale(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.staleAdded:
		}
		m.mu.Lock()
		stale, restricted := m.stale, m.restricted
		m.stale, m.restricted = make(map[netip.Addr]struct{}), nil
		m.mu.Unlock()
		byGuest, err := m.takeFlows(stale, restricted)
		if err != nil {
			m.log.WarnContext(ctx, "stale connections not reset", slog.Any("err", err))
		}
		for index, flows := range byGuest {
			probes.Go(func() {
				if err := m.wire.probe(ctx, index, m.fw.onLink(m.plan.link(index), flows)); err != nil && ctx.Err() == nil {
					m.log.DebugContext(ctx, "stale connections not reset", slog.String("link", m.plan.link(index)), slog.Any("err", err))
				}
			})
		}
	}
}

// takeFlows returns the TCP connections between the stale addresses and guests of this node, by the index of the guest's link.
// It deletes the tracking entries of peers that are gone, because those translate to addresses that no longer exist. It treats the
// peers that the rules of a restricted guest deny as gone.
func (m *Manager) takeFlows(stale map[netip.Addr]struct{}, restricted []netip.Addr) (map[int]flows, error) {
	filter := &staleFilter{plan: m.plan, gone: m.fw.gone(stale), denies: m.announceCuts(m.fw.denies(restricted)), found: make(map[int]flows)}
	err := inNamespace(m.host, func() error {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, filter)
		return err
	})
	if err != nil && !errors.Is(err, unix.ENOENT) { // an entry may expire meanwhile
		return filter.found, fmt.Errorf("delete connection tracking entries: %w", err)
	}
	return filter.found, nil
}

// untrack deletes the tracking entries of all guests in a range. A failure, as on a kernel without the module, must not prevent a purge.
func (m *Manager) untrack(guests netip.Prefix) {
	err := inNamespace(m.host, func() error {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, rangeFilter(guests))
		return err
	})
	if err != nil && !errors.Is(err, unix.ENOENT) { // an entry may expire meanwhile
		m.log.Warn("tracked connections not deleted", slog.Any("err", err))
	}
}

type rangeFilter netip.Prefix

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (r rangeFilter) MatchConntrackFlow(entry *netlink.ConntrackFlow) bool {
	return netip.Prefix(r).Contains(flowOf(&entry.Forward).guest.Addr()) || netip.Prefix(r).Contains(flowOf(&entry.Reverse).guest.Addr())
}

// gone reports for each address whether it is gone: no other node has a member with it.
func (f *firewall) gone(addresses map[netip.Addr]struct{}) map[netip.Addr]bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make(map[netip.Addr]bool, len(addresses))
	for a := range addresses {
		_, elsewhere := f.remoteMembers[a]
		_, here := f.localMembers[a]
		out[a] = here || !elsewhere
	}
	return out
}

// denies returns a function that reports whether a connection belongs to one of the guests and is denied. It uses the rules at the time of
// its call, because the connection may be newer than the change that caused the check.
func (f *firewall) denies(guests []netip.Addr) func(c flow, tcp bool) bool {
	links := make(map[netip.Addr]string, len(guests))
	for _, a := range guests {
		if index, err := f.rules.plan.indexOf(a); err == nil {
			links[a] = f.rules.plan.link(index)
		}
	}
	return func(c flow, tcp bool) bool {
		link, listed := links[c.guest.Addr()]
		if !listed {
			return false
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		p, r := f.permits[link], &f.rules
		if p.Rules == nil || r.plan.prefix.Contains(c.peer.Addr()) || r.overlay.Range.Contains(c.peer.Addr()) {
			return false
		}
		ok := inSpans(p.permitted, addrNumber(c.peer.Addr()))
		bypasses := tcp && (p.Rules.HasProxy() || p.Rules.Injects() && c.peer.Port() == 443)
		return (!ok || bypasses) && !slices.ContainsFunc(r.exposure.Openings, func(o Opening) bool { return o.To == c.peer })
	}
}

// staleFilter selects tracking entries for deletion, and collects the connections to probe.
type staleFilter struct {
	plan   plan
	gone   map[netip.Addr]bool // has all stale addresses
	denies func(c flow, tcp bool) bool
	found  map[int]flows
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter. The source of each direction is an endpoint's untranslated address.
func (s *staleFilter) MatchConntrackFlow(entry *netlink.ConntrackFlow) (remove bool) {
	for _, sides := range [][2]*netlink.IPTuple{{&entry.Forward, &entry.Reverse}, {&entry.Reverse, &entry.Forward}} {
		own, other := flowOf(sides[0]), flowOf(sides[1])
		gone, stale := s.gone[other.guest.Addr()]
		// The egress filter resets the connections that were redirected to it.
		if sides[0] == &entry.Forward && own.peer == other.guest && s.denies(own, sides[0].Protocol == unix.IPPROTO_TCP) {
			gone, stale = true, true
		}
		if !stale {
			continue
		}
		remove = remove || gone
		if index, err := s.plan.indexOf(own.guest.Addr()); err == nil && sides[0].Protocol == unix.IPPROTO_TCP {
			if s.found[index] == nil {
				s.found[index] = make(flows)
			}
			s.found[index][own] = gone
		}
	}
	return remove
}

// flowOf returns a connection as the sender of one direction sees it.
func flowOf(t *netlink.IPTuple) flow {
	from, _ := netip.AddrFromSlice(t.SrcIP)
	to, _ := netip.AddrFromSlice(t.DstIP)
	return flow{guest: netip.AddrPortFrom(from.Unmap(), t.SrcPort), peer: netip.AddrPortFrom(to.Unmap(), t.DstPort)}
}
