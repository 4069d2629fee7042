package guestnet

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Overlay is the network between the sandboxes of several nodes. The zero value disables it.
type Overlay struct {
	// Range holds the addresses of all members of all networks.
	Range netip.Prefix
	// Resolver is a local address within Range. DNS queries from members to any of Config.Resolvers are redirected to its port 53.
	Resolver netip.Addr
}

// TunnelLink returns the name of the link to members on other nodes. The caller that creates the link routes Range to it.
func (m *Manager) TunnelLink() string { return m.plan.tunnel() }

// tunnel returns a name that no guest link can have, because node IDs contain no '-'.
func (p plan) tunnel() string { return linkPrefix + "-" + p.name }

// UplinkMTU returns the MTU of the host's uplink.
func (m *Manager) UplinkMTU() int { return m.wire.uplinkMTU() }

// NodeName returns the node's ID, which is part of the names of its links and tables.
func (m *Manager) NodeName() string { return m.plan.name }

// SetOverlay enables traffic between the members of networks.
func (m *Manager) SetOverlay(o Overlay) error {
	if o.Range.IsValid() && o.Range.Overlaps(m.plan.prefix) {
		return errdefs.Conflictf("overlay-range %s overlaps network-range %s of this node: change one of them", o.Range, m.plan.prefix)
	}
	m.fw.mu.Lock()
	defer m.fw.mu.Unlock()
	if m.fw.rules.overlay == o {
		return nil
	}
	before := m.fw.rules.overlay
	m.fw.rules.overlay = o
	if !m.fw.built {
		return nil
	}
	err := m.fw.replace()
	if err != nil { // the kernel lacks a feature; restore the rules so that other sandboxes keep working
		m.fw.rules.overlay = before
		err = errors.Join(err, m.fw.replace())
	}
	return err
}

// SetRemoteMembers replaces the list of members on other nodes. It maps their addresses to their networks.
func (m *Manager) SetRemoteMembers(networks map[netip.Addr]string) error {
	return m.fw.setMembers(&m.fw.remoteMembers, networks)
}

// setMembers replaces one of the firewall's maps from addresses to networks.
func (f *firewall) setMembers(field *map[netip.Addr]string, networks map[netip.Addr]string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := *field
	*field = maps.Clone(networks)
	if !f.built {
		return nil
	}
	changed := slices.Collect(maps.Keys(before))
	for a := range networks {
		if _, known := before[a]; !known {
			changed = append(changed, a)
		}
	}
	for part := range slices.Chunk(changed, elementsPerMessage) {
		if err := f.transact(func(c *nftables.Conn) error { return f.syncMembers(c, part...) }); err != nil {
			return f.replace()
		}
	}
	return nil
}

// memberState is the table's state for one overlay address.
type memberState struct {
	network string
	guest   netip.Addr // invalid for one on another node
	asleep  bool       // it is paused or starting, and takes no new connections
	aliased bool
}

// desiredMember returns the desired state of an address. A local sandbox takes precedence over the server's view. The caller holds mu.
func (f *firewall) desiredMember(a netip.Addr) (memberState, bool) {
	if link, here := f.localMembers[a]; here {
		p := f.permits[link]
		return memberState{p.Member.NetworkKey(), p.guest, p.Starting, p.Aliased}, true
	}
	if network, known := f.remoteMembers[a]; known {
		return memberState{network: network}, true
	}
	network, known := f.asleep[a]
	return memberState{network: network, asleep: true}, known
}

// syncMembers adds the changes for the given addresses to a transaction. The caller holds mu.
func (f *firewall) syncMembers(c *nftables.Conn, addrs ...netip.Addr) error {
	if !f.rules.overlay.Range.IsValid() {
		return nil
	}
	var errs []error
	for _, a := range addrs { // deletions first, because a guest's address can pass from one member to another
		old, had := f.applied[a]
		if now, has := f.desiredMember(a); had && (!has || old != now) {
			delete(f.applied, a)
			errs = append(errs, f.deleteMember(c, a, old))
		}
	}
	for _, a := range addrs {
		_, had := f.applied[a]
		if now, has := f.desiredMember(a); a.IsValid() && has && !had {
			f.applied[a] = now
			errs = append(errs, f.addMember(c, a, now))
		}
	}
	return errors.Join(errs...)
}

// addMember adds an address to the table's sets. The caller holds mu.
func (f *firewall) addMember(c *nftables.Conn, a netip.Addr, p memberState) error {
	for set, elements := range f.memberElements(a, p) {
		if err := c.SetAddElements(set, elements); err != nil {
			return fmt.Errorf("add %s to %s: %w", a, set.Name, err)
		}
	}
	return nil
}

// deleteMember removes an address from the table's sets. The caller holds mu.
func (f *firewall) deleteMember(c *nftables.Conn, a netip.Addr, p memberState) error {
	for set, elements := range f.memberElements(a, p) {
		for i := range elements {
			elements[i].Val = nil // the key is enough
		}
		if err := c.SetDeleteElements(set, elements); err != nil {
			return fmt.Errorf("remove %s from %s: %w", a, set.Name, err)
		}
	}
	return nil
}

// addMembers adds all overlay elements to a new table. The caller holds mu.
func (f *firewall) addMembers(c *nftables.Conn) error {
	clear(f.applied)
	all := slices.AppendSeq(slices.Collect(maps.Keys(f.localMembers)), maps.Keys(f.remoteMembers))
	return f.syncMembers(c, slices.AppendSeq(all, maps.Keys(f.asleep))...)
}

// group returns the number that identifies a network in the table. The caller holds mu.
func (f *firewall) group(network string) uint32 {
	n, known := f.groups[network]
	if !known {
		n = uint32(len(f.groups) + 1) //nolint:gosec // fewer than there are addresses
		f.groups[network] = n
	}
	return n
}

// memberElements returns the set elements for one address. The caller holds mu.
func (f *firewall) memberElements(a netip.Addr, p memberState) map[*nftables.Set][]nftables.SetElement {
	s, group := f.rules.overlaySets(), groupKey(f.group(p.network))
	out := map[*nftables.Set][]nftables.SetElement{
		s.groups:  {{Key: a.AsSlice(), Val: group}},
		s.members: {{Key: append(a.AsSlice(), group...)}},
	}
	for _, other := range f.rules.exposure.Linked[p.network] {
		out[s.members] = append(out[s.members], nftables.SetElement{Key: append(a.AsSlice(), groupKey(f.group(other))...)})
	}
	if p.asleep {
		out[s.asleep] = []nftables.SetElement{{Key: a.AsSlice()}}
	}
	if p.aliased {
		out[s.aliases] = []nftables.SetElement{{Key: p.guest.AsSlice(), Val: a.AsSlice()}}
	}
	if p.guest.IsValid() {
		out[s.groups] = append(out[s.groups], nftables.SetElement{Key: p.guest.AsSlice(), Val: group})
		out[s.inward] = []nftables.SetElement{{Key: a.AsSlice(), Val: p.guest.AsSlice()}}
		out[s.outward] = []nftables.SetElement{{Key: p.guest.AsSlice(), Val: a.AsSlice()}}
	}
	return out
}
