package guestnet

import (
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// The names of the sets that only a table with an overlay has.
const (
	setGroups  = "groups"  // address -> network number, for both addresses of a local sandbox
	setMembers = "members" // address . network number: what may be reached from a network
	setInward  = "inward"  // overlay address -> address of the guest's link
	setOutward = "outward" // the reverse mapping
	setAliases = "aliases" // the same, for guests that have the overlay address on eth0
	setAsleep  = "asleep"  // members that are paused or starting
	setWanted  = "wanted"  // those of them that a member has tried to connect to
	setUsed    = "used"    // guests' addresses, each with the time of the last packet from a client in its network
)

// overlaySets are the definitions of the overlay's sets.
type overlaySets struct{ groups, members, inward, outward, aliases, asleep, wanted, used *nftables.Set }

func (r ruleSet) overlaySets() overlaySets {
	t, addr := r.tableRef(), nftables.TypeIPAddr
	return overlaySets{
		groups:  &nftables.Set{Table: t, Name: setGroups, IsMap: true, KeyType: addr, DataType: nftables.TypeClassID},
		members: &nftables.Set{Table: t, Name: setMembers, KeyType: nftables.MustConcatSetType(addr, nftables.TypeClassID)},
		inward:  &nftables.Set{Table: t, Name: setInward, IsMap: true, KeyType: addr, DataType: addr},
		outward: &nftables.Set{Table: t, Name: setOutward, IsMap: true, KeyType: addr, DataType: addr},
		aliases: &nftables.Set{Table: t, Name: setAliases, IsMap: true, KeyType: addr, DataType: addr},
		asleep:  &nftables.Set{Table: t, Name: setAsleep, KeyType: addr},
		wanted:  &nftables.Set{Table: t, Name: setWanted, KeyType: addr, Dynamic: true, Size: maxRecorded},
		used:    &nftables.Set{Table: t, Name: setUsed, KeyType: addr, Dynamic: true, Size: maxRecorded, HasTimeout: true, Timeout: useRetention},
	}
}

// groupKey leaves the low four bits zero, because qdiscs read them as a priority. See loadGroup.
func groupKey(n uint32) []byte { return binaryutil.NativeEndian.PutUint32(n << 4) }

// overlayRules are the additional rules of a table with an overlay. Each list is prepended to its chain.
type overlayRules struct{ source, input, forward, outside [][]expr.Any }

// overlayRules returns the rules for traffic between members. Each packet is checked on ingress, from a guest or from the tunnel: its
// source and destination must be in the same network. The later chains only forward what was accepted there.
func (r ruleSet) overlayRules() overlayRules {
	if !r.overlay.Range.IsValid() {
		return overlayRules{}
	}
	own, tunnel := iif(expr.CmpOpEq, r.plan.own()), iif(expr.CmpOpEq, r.plan.tunnel())
	drop, accept := verdict(expr.VerdictDrop), verdict(expr.VerdictAccept)
	startedAt := r.beganInOverlay()
	out := overlayRules{
		source: append(dropPrivileged(tunnel, ipv4(expr.CmpOpEq), sameNetwork()),
			rule(tunnel, ipv4(expr.CmpOpEq), destination(setAsleep), opensConnection(), drop),
			rule(tunnel, ipv4(expr.CmpOpEq), sameNetwork(), accept),
			rule(tunnel, ipv4(expr.CmpOpEq), fromExposedHost(), accept),
			rule(tunnel, drop),
		),
		input: [][]expr.Any{
			rule(tunnel, ctState(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), accept), // responses to this host's own processes
			rule(tunnel, drop),
		},
		forward: [][]expr.Any{
			rule(oif(expr.CmpOpEq, r.plan.tunnel()), clampMSS()),
			rule(own, oif(expr.CmpOpEq, r.plan.own()), startedAt, accept),
			rule(own, oif(expr.CmpOpEq, r.plan.tunnel()), startedAt, accept),
			rule(tunnel, oif(expr.CmpOpEq, r.plan.own()), startedAt, accept),
			rule(tunnel, drop),
			rule(oif(expr.CmpOpEq, r.plan.tunnel()), drop),
			rule(own, startedAt, drop), // the member's node is unreachable; do not leak the packet to the host's gateway
		},
		outside: [][]expr.Any{rule(startedAt, translate(12, setOutward, expr.NATTypeSourceNAT))},
	}
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		// Only the DNAT in "inward" leads here: the address is in the overlay but belongs to no member.
		out.input = append(out.input, rule(iif(expr.CmpOpEq, r.plan.own()), destinationIs(r.overlay.Resolver), toPort(protocol, 53), accept))
	}
	return out
}

// inward returns the chain that translates a member's overlay address to that of its link, and redirects DNS queries to the node's
// resolver.
func (r ruleSet) inward() []chain {
	if !r.overlay.Range.IsValid() {
		return nil
	}
	resolver := []expr.Any{
		&expr.Immediate{Register: 1, Data: r.overlay.Resolver.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
	}
	rules := [][]expr.Any{
		rule(iif(expr.CmpOpEq, r.plan.own()), r.toOverlay(), translate(16, setInward, expr.NATTypeDestNAT)),
		rule(iif(expr.CmpOpEq, r.plan.tunnel()), r.toOverlay(), translate(16, setInward, expr.NATTypeDestNAT)),
	}
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		rules = append(rules, rule(iif(expr.CmpOpEq, r.plan.own()), r.toResolver(protocol), mapped(12, setOutward), resolver))
	}
	return []chain{{"inward", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest, rules}}
}

// guarded returns the rules for guests' packets into the overlay.
func (r ruleSet) guarded() [][]expr.Any {
	if !r.overlay.Range.IsValid() {
		return nil
	}
	return append(dropPrivileged(r.toOverlay()),
		rule(destination(setAsleep), sameNetwork(), opensConnection(), record(setWanted), verdict(expr.VerdictDrop)),
		rule(destination(setAsleep), sameNetwork(), protocolIs(unix.IPPROTO_UDP), record(setWanted)),
		rule(destination(setAsleep), sameNetwork(), mapped(16, setInward), verdict(expr.VerdictAccept)), // a starting member gets its replies
		rule(destination(setAsleep), verdict(expr.VerdictDrop)),
		rule(r.toOverlay(), sameNetwork(), verdict(expr.VerdictAccept)),
		rule(r.toOverlay(), verdict(expr.VerdictDrop)),
	)
}

// dropPrivileged returns rules that drop the matching connections to the guests' privileged ports.
func dropPrivileged(when ...[]expr.Any) (out [][]expr.Any) {
	for _, port := range types.PrivilegedPorts() {
		out = append(out, rule(connectsTo(port), rule(when...), verdict(expr.VerdictDrop)))
	}
	return out
}

// connectsTo matches the first packet of a TCP connection to a port.
func connectsTo(port uint16) []expr.Any {
	return append(opensConnection(),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(port)},
	)
}

// opensConnection matches the first packet of a TCP connection.
func opensConnection() []expr.Any {
	const synAck, syn = 0x12, 0x02
	return append(protocolIs(unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{synAck}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{syn}},
	)
}

func protocolIs(protocol byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
	}
}

// sameNetwork matches IPv4 packets whose source and destination are in one network.
func sameNetwork() []expr.Any { return memberOf(16, 12) }

// memberOf matches if the address at one offset may be reached from the network of the address at another offset.
func memberOf(address, of uint32) []expr.Any {
	return append(loadGroup(of, unix.NFT_REG32_01),
		&expr.Payload{DestRegister: unix.NFT_REG32_00, Base: expr.PayloadBaseNetworkHeader, Offset: address, Len: 4},
		&expr.Lookup{SourceRegister: unix.NFT_REG32_00, SetName: setMembers},
	)
}

// loadGroup loads the network number of the address at the offset into a register. It passes the value through the packet's priority,
// because nft 1.0.6 crashes when listing any rules on the host if a map's result is used as a key. Unlike the mark, the priority does not
// affect routing.
func loadGroup(offset, register uint32) []expr.Any {
	return append(mapped(offset, setGroups),
		&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: 1},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: register},
	)
}

// mapped loads the map's value for the address at the offset into register 1. The rule does not match if there is none. The register is
// required even if the value is unused, because kernels before 6.5 reject a map lookup without one.
func mapped(offset uint32, set string) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		&expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: set},
	}
}

// translate replaces the address at the offset with its value in the map. The rule does not match if there is none.
func translate(offset uint32, set string, kind expr.NATType) []expr.Any {
	return append(mapped(offset, set), &expr.NAT{Type: kind, Family: unix.NFPROTO_IPV4, RegAddrMin: 1})
}

// toOverlay matches packets to an address of the overlay.
func (r ruleSet) toOverlay() []expr.Any {
	return slices.Concat(ipv4(expr.CmpOpEq),
		[]expr.Any{&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4}}, within(r.overlay.Range))
}

// beganInOverlay matches the packets, in both directions, of connections that were opened to an address of the overlay.
func (r ruleSet) beganInOverlay() []expr.Any {
	return slices.Concat(ipv4(expr.CmpOpEq), []expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDST}}, within(r.overlay.Range))
}

// within matches if the address in register 1 is in the prefix.
func within(p netip.Prefix) []expr.Any {
	return []expr.Any{
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: net.CIDRMask(p.Bits(), 32), Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: p.Masked().Addr().AsSlice()},
	}
}

func destinationIs(a netip.Addr) []expr.Any {
	return slices.Concat(ipv4(expr.CmpOpEq), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: a.AsSlice()},
	})
}

// clampMSS clamps the TCP MSS to the tunnel's MTU, which is smaller than that of guest links.
func clampMSS() []expr.Any {
	const synReset, syn, optionMaxSegment = 0x06, 0x02, 2
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{synReset}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{syn}},
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: 1, Type: optionMaxSegment, Offset: 2, Len: 2, Op: expr.ExthdrOpTcpopt},
	}
}
