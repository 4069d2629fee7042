package guestnet

import (
	"net/netip"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Exposure describes the traffic that may enter or leave networks, in addition to that between their members.
type Exposure struct {
	// Own is this host's overlay address.
	Own netip.Addr
	// Hosts maps the overlay address of each host to the networks that its processes may reach.
	Hosts    map[netip.Addr][]string
	Openings []Opening
	// Linked maps a network to the other networks whose members may reach it.
	Linked map[string][]string
}

// Opening is an external address and port that a network's members may reach, regardless of other rules.
type Opening struct {
	Network string
	To      netip.AddrPort
	// UDP selects UDP instead of TCP.
	UDP bool
}

const (
	setOpenings = "openings" // network number . address . protocol . port: what the members may reach
	setShown    = "shown"    // numbers of the networks that this host's processes may reach
)

// SetExposure replaces the exposure.
func (m *Manager) SetExposure(e Exposure) error {
	f := m.fw
	f.mu.Lock()
	defer f.mu.Unlock()
	if reflect.DeepEqual(f.rules.exposure, e) {
		return nil
	}
	f.rules.exposure = e
	if !f.built {
		return nil
	}
	return f.replace()
}

// exposureSets returns the definitions of the exposure's sets.
func (r ruleSet) exposureSets() (openings, shown *nftables.Set) {
	t := r.tableRef()
	to := nftables.MustConcatSetType(nftables.TypeClassID, nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService)
	return &nftables.Set{Table: t, Name: setOpenings, KeyType: to}, &nftables.Set{Table: t, Name: setShown, KeyType: nftables.TypeClassID}
}

// addExposure fills the sets of a new table. The caller holds mu.
func (f *firewall) addExposure(c *nftables.Conn) error {
	e := &f.rules.exposure
	if !f.rules.overlay.Range.IsValid() {
		return nil
	}
	var reached, open, shown []nftables.SetElement
	for a, networks := range e.Hosts {
		for _, network := range networks {
			group := groupKey(f.group(network))
			reached = append(reached, nftables.SetElement{Key: append(a.AsSlice(), group...)})
			if a == e.Own {
				shown = append(shown, nftables.SetElement{Key: group})
			}
		}
	}
	for _, o := range e.Openings {
		protocol := byte(unix.IPPROTO_TCP)
		if o.UDP {
			protocol = unix.IPPROTO_UDP
		}
		key := append(groupKey(f.group(o.Network)), o.To.Addr().AsSlice()...)
		key = append(key, protocol, 0, 0, 0)
		open = append(open, nftables.SetElement{Key: append(key, byte(o.To.Port()>>8), byte(o.To.Port()), 0, 0)}) //nolint:gosec // both halves
	}
	openings, own := f.rules.exposureSets()
	for set, elements := range map[*nftables.Set][]nftables.SetElement{f.rules.overlaySets().members: reached, openings: open, own: shown} {
		if len(elements) == 0 {
			continue
		}
		if err := c.SetAddElements(set, elements); err != nil {
			return err
		}
	}
	return nil
}

// opened matches packets from members to an opening of their network.
func (r ruleSet) opened() []expr.Any { return atOpening(12, 16, 2) }

// fromOpening matches the responses to such packets.
func fromOpening() []expr.Any { return atOpening(16, 12, 0) }

// atOpening matches packets between a member and an opening. The arguments are the offsets of their addresses and of the opening's port.
func atOpening(member, address, port uint32) []expr.Any {
	return append(slices.Concat(ipv4(expr.CmpOpEq), loadGroup(member, unix.NFT_REG32_00)),
		&expr.Payload{DestRegister: unix.NFT_REG32_01, Base: expr.PayloadBaseNetworkHeader, Offset: address, Len: 4},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: unix.NFT_REG32_02},
		&expr.Payload{DestRegister: unix.NFT_REG32_03, Base: expr.PayloadBaseTransportHeader, Offset: port, Len: 2},
		&expr.Lookup{SourceRegister: unix.NFT_REG32_00, SetName: setOpenings},
	)
}

func (r ruleSet) hasOpenings() bool { return r.overlay.Range.IsValid() && len(r.exposure.Openings) > 0 }

// openRule returns the rules that accept traffic to openings and to the HTTP proxy, or nil if there are none.
func (r ruleSet) openRule(when ...[]expr.Any) [][]expr.Any {
	out := r.httpProxyRules(expr.VerdictAccept, rule(when...), lookup(expr.MetaKeyIIFNAME, setInternet, false))
	if !r.hasOpenings() {
		return out
	}
	return append(out, rule(append(when, r.opened(), verdict(expr.VerdictAccept))...))
}

// fromExposedHost matches packets from a host that may reach the destination's network. Only members have a known network.
func fromExposedHost() []expr.Any { return memberOf(12, 16) }

// shown matches packets to members of the networks that this host's processes may reach.
func (r ruleSet) shown() []expr.Any {
	return slices.Concat(r.toOverlay(), loadGroup(16, 1), []expr.Any{&expr.Lookup{SourceRegister: 1, SetName: setShown}})
}

// hostRules lets this host's processes reach members: local ones through their links, and remote ones through the tunnel, with the
// host's overlay address as the source.
func (r ruleSet) hostRules() (out chain, outside [][]expr.Any) {
	own := []expr.Any{
		&expr.Immediate{Register: 1, Data: r.exposure.Own.AsSlice()},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
	}
	out = chain{"outward", nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest, [][]expr.Any{
		rule(r.shown(), translate(16, setInward, expr.NATTypeDestNAT)),
	}}
	outside = [][]expr.Any{
		rule(oif(expr.CmpOpEq, r.plan.tunnel()), r.fromThisHost(), r.shown(), own),
		rule(oif(expr.CmpOpEq, r.plan.own()), r.beganInOverlay(), r.fromThisHost(), []expr.Any{&expr.Masq{}}),
	}
	return out, outside
}

// toTunnel drops packets from this host's processes to remote members, except to networks that are exposed to the host.
func (r ruleSet) toTunnel() chain {
	// A packet that was translated to a local member still has the tunnel as its output interface here.
	rules := [][]expr.Any{rule(oif(expr.CmpOpEq, r.plan.tunnel()), r.toOverlay(), verdict(expr.VerdictDrop))}
	if r.exposed() {
		rules = append([][]expr.Any{rule(oif(expr.CmpOpEq, r.plan.tunnel()), r.shown(), verdict(expr.VerdictAccept))}, rules...)
	}
	return chain{"machine", nftables.ChainTypeFilter, nftables.ChainHookOutput, *nftables.ChainPriorityFilter - 10, rules}
}

// exposed reports whether this host's processes may reach any members.
func (r ruleSet) exposed() bool {
	return r.overlay.Range.IsValid() && len(r.exposure.Hosts[r.exposure.Own]) > 0
}
