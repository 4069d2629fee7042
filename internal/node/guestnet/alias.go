package guestnet

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// An aliased member has its overlay address on eth0. The table replaces that with the link's address before any other rule sees a packet,
// and restores it after the last. So the host knows every guest by its link's address alone.

// alias returns the address that the guest has in place of its link's, if any.
func (p *Policy) alias() netip.Addr {
	if !p.Aliased {
		return netip.Addr{}
	}
	return p.Member.Address
}

func (f *firewall) hasOverlay() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.rules.overlay.Range.IsValid()
}

// aliasChains returns the chains that translate aliases. Another member's alias becomes a spoofed source, which the next chain drops.
func (r ruleSet) aliasChains() []chain {
	const from, to, margin = 12, 16, 10
	return []chain{
		{
			"from_alias", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw - margin,
			rewriteRules(iif(expr.CmpOpEq, r.plan.own()), setInward, from, to),
		},
		{
			"to_alias", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource + margin,
			rewriteRules(oif(expr.CmpOpEq, r.plan.own()), setAliases, to, from),
		},
	}
}

// rewriteRules replaces the address at an offset with its value in a map. The header that an ICMP error quotes has it at the opposite offset.
func rewriteRules(link []expr.Any, set string, offset, opposite uint32) (out [][]expr.Any) {
	const checksum, icmpChecksum, quoted, unreachable, timeExceeded = 10, 2, 8, 3, 11
	for _, kind := range []byte{unreachable, timeExceeded} {
		out = append(out, rule(link, ipv4(expr.CmpOpEq), protocolIs(unix.IPPROTO_ICMP), []expr.Any{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{kind}},
		}, mapped(offset, set), []expr.Any{&expr.Payload{ // Linux and gVisor ignore the quoted header's checksum
			OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: quoted + opposite, Len: 4,
			CsumType: expr.CsumTypeInet, CsumOffset: icmpChecksum,
		}}))
	}
	return append(out, rule(link, ipv4(expr.CmpOpEq), mapped(offset, set), []expr.Any{&expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4,
		CsumType: expr.CsumTypeInet, CsumOffset: checksum, CsumFlags: unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
	}}))
}

// reachAlias adds the host's neighbor entry for an alias, if it is valid.
func (w *wire) reachAlias(index int, alias netip.Addr) error {
	if !alias.IsValid() {
		return nil
	}
	link, err := w.nl.LinkByName(w.plan.link(index))
	if err != nil {
		return fmt.Errorf("find link %s: %w", w.plan.link(index), err)
	}
	return permanentNeighbour(w.nl, link, alias.AsSlice(), w.plan.mac(index, guestEnd))
}

// assignAlias replaces the address in a namespace that has no guest yet.
func (w *wire) assignAlias(s *slot, alias netip.Addr) error {
	err := inNamespace(s.ns, func() error {
		link, err := netlink.LinkByName(guestLink)
		if err != nil {
			return err
		}
		number, gateway := link.Attrs().Index, w.plan.gateway(s.index)
		return errors.Join(
			netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(alias, alias.BitLen())}),
			netlink.AddrDel(link, &netlink.Addr{IPNet: ipNet(w.plan.guest(s.index), 31)}),
			netlink.RouteAdd(&netlink.Route{LinkIndex: number, Dst: ipNet(gateway, gateway.BitLen()), Scope: netlink.SCOPE_LINK}),
			netlink.RouteReplace(&netlink.Route{LinkIndex: number, Gw: gateway.AsSlice()}),
		)
	})
	if err != nil {
		return fmt.Errorf("assign address %s: %w", alias, err)
	}
	return w.reachAlias(s.index, alias)
}

// onLink returns tracked connections with the address that their guest uses.
func (f *firewall) onLink(link string, tracked flows) flows {
	f.mu.Lock()
	p := f.permits[link]
	f.mu.Unlock()
	if !p.alias().IsValid() {
		return tracked
	}
	out := make(flows, len(tracked))
	for c, gone := range tracked {
		c.guest = netip.AddrPortFrom(p.alias(), c.guest.Port())
		out[c] = gone
	}
	return out
}
