package guestnet

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// The names of the sets and chains for outbound rules.
const (
	setRuled    = "ruled"    // links with outbound rules
	setNamed    = "named"    // those of them with rules by name
	setInjected = "injected" // those whose HTTPS connections all go to the filter
	setProxied  = "proxied"  // those whose TCP connections all go to the filter
	setPermits  = "permits"  // link -> the chain that accepts connections to its permitted addresses
	// The token buckets of each link.
	setAllowedRate = "allowed_rate"
	setDeniedRate  = "denied_rate"
	setQueryRate   = "query_rate"

	// listPrefix starts the names of an addressList's chain and sets.
	listPrefix = "permitted"
	// singlesSuffix ends the name of its set of single addresses. Its other set has the ranges.
	singlesSuffix = "_1"

	chainRefuse = "refuse"
)

// Limits per link, in packets per second. Each also allows a burst of that size.
const (
	logRate   = 100
	queryRate = 2000
)

const (
	// rateRetention is how long an unused token bucket is kept.
	rateRetention = 10 * time.Second
	// logSnapBytes covers an IPv4 header with options, and the ports or an ICMP header.
	logSnapBytes = 68
)

// egressSets returns the definitions of the sets for outbound rules.
func (r ruleSet) egressSets() []*nftables.Set {
	t, ifname := r.tableRef(), nftables.TypeIFName
	out := []*nftables.Set{
		{Table: t, Name: setRuled, KeyType: ifname},
		{Table: t, Name: setNamed, KeyType: ifname},
		{Table: t, Name: setInjected, KeyType: ifname},
		{Table: t, Name: setProxied, KeyType: ifname},
		{Table: t, Name: setSealed, KeyType: ifname},
		{Table: t, Name: setPermits, KeyType: ifname, IsMap: true, DataType: nftables.TypeVerdict},
	}
	for _, name := range []string{setAllowedRate, setDeniedRate, setQueryRate} {
		out = append(out, &nftables.Set{Table: t, Name: name, KeyType: ifname, Dynamic: true, Size: 1 << 16, HasTimeout: true, Timeout: rateRetention})
	}
	return out
}

// egressChains returns the chains that reject, redirect and log the connections of guests. NAT chains see only the first packet of a
// connection.
func (r ruleSet) egressChains() []chain {
	if !r.egress {
		return nil
	}
	at := r.plan.filter()
	refuse := [][]expr.Any{
		rule(ruled(), rate(setDeniedRate, logRate, false), logTo(at.LogGroup, types.EgressDenied)),
		rule(protocolIs(unix.IPPROTO_TCP), []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}),
		{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}},
	}
	allowed := [][]expr.Any{rule(ruled(), oif(expr.CmpOpNeq, linkPrefix), rate(setAllowedRate, logRate, false),
		logTo(at.LogGroup, types.EgressAllowed), logTo(at.MeterGroup, types.EgressAllowed))}
	return []chain{
		{name: chainRefuse, rules: refuse},
		r.formerChain(),
		// After "inward", so that the members of a network keep their DNS server.
		{"divert", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest + 1, append(r.jumpToFormer(), r.divert()...)},
		{"allowed", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource - 1, allowed},
		r.sealedChain(),
		r.filterOutputChain(),
	}
}

// divert redirects to the egress filter what no address rule permits and a name could: DNS queries, and HTTP and TLS connections. It also
// redirects what may need headers or a proxy. If the filter is not running, nothing accepts these connections.
func (r ruleSet) divert() [][]expr.Any {
	at, accept := r.plan.filter(), verdict(expr.VerdictAccept)
	named := lookup(expr.MetaKeyIIFNAME, setNamed, false)
	out := [][]expr.Any{rule(lookup(expr.MetaKeyIIFNAME, setRuled, true), accept)}
	if r.overlay.Range.IsValid() {
		out = append(out, rule(r.toOverlay(), accept))
	}
	return slices.Concat(out, r.openRule(), r.mirrorRules(false), [][]expr.Any{
		rule(proxied(), r.toResolver(unix.IPPROTO_TCP), redirect(at.DNS)),
		rule(proxied(), ipv4(expr.CmpOpEq), protocolIs(unix.IPPROTO_TCP), redirect(at.TLS)),
		rule(injected(), ipv4(expr.CmpOpEq), toPort(unix.IPPROTO_TCP, 443), redirect(at.TLS)),
		permits(expr.MetaKeyIIFNAME),
		rule(r.toResolver(unix.IPPROTO_UDP), redirect(at.DNS)),
		rule(r.toResolver(unix.IPPROTO_TCP), redirect(at.DNS)),
		rule(named, ipv4(expr.CmpOpEq), toPort(unix.IPPROTO_TCP, 80), redirect(at.HTTP)),
		rule(named, ipv4(expr.CmpOpEq), toPort(unix.IPPROTO_TCP, 443), redirect(at.TLS)),
	})
}

// filterInput lets guests reach the egress filter, and nobody else. Only "divert" leads there, because "local" drops packets that are
// addressed to the node's range.
func (r ruleSet) filterInput() [][]expr.Any {
	if !r.egress {
		return nil
	}
	toFilter := destinationIs(r.plan.filter().DNS.Addr())
	return [][]expr.Any{
		rule(toFilter, iif(expr.CmpOpNeq, r.plan.own()), verdict(expr.VerdictDrop)),
		rule(toFilter, protocolIs(unix.IPPROTO_UDP), rate(setQueryRate, queryRate, true), verdict(expr.VerdictDrop)), // all guests share the socket
		rule(toFilter, verdict(expr.VerdictAccept)),
	}
}

// forwardOut decides on the packets from guests to the outside. It ignores the connection's state, so that a change cuts open connections.
func (r ruleSet) forwardOut() [][]expr.Any {
	own := iif(expr.CmpOpEq, r.plan.own())
	open := rule(own, lookup(expr.MetaKeyIIFNAME, setInternet, false), verdict(expr.VerdictAccept))
	if !r.egress {
		return [][]expr.Any{open, rule(own, verdict(expr.VerdictDrop))}
	}
	return [][]expr.Any{
		open,
		// Connections from before a change, and QUIC, would bypass the filter.
		rule(proxied(), protocolIs(unix.IPPROTO_TCP), refuse()),
		rule(proxied(), toPort(unix.IPPROTO_UDP, 443), refuse()),
		rule(injected(), toPort(unix.IPPROTO_TCP, 443), refuse()),
		rule(injected(), toPort(unix.IPPROTO_UDP, 443), refuse()),
		rule(own, permits(expr.MetaKeyIIFNAME)),
		rule(own, refuse()),
	}
}

// forwardIn decides on the responses from the outside, so that a peer cannot keep sending on a connection that was cut.
func (r ruleSet) forwardIn(established []expr.Any) [][]expr.Any {
	accept := verdict(expr.VerdictAccept)
	if !r.egress {
		return [][]expr.Any{rule(established, accept)}
	}
	out := [][]expr.Any{
		rule(established, lookup(expr.MetaKeyOIFNAME, setInternet, false), accept),
		rule(ctState(expr.CtStateBitRELATED), accept),
	}
	if r.hasOpenings() {
		out = append(out, rule(established, fromOpening(), accept))
	}
	return append(out, rule(established, permits(expr.MetaKeyOIFNAME)), rule(established, refuse()))
}

// block returns the rules that discard the matching packets. A guest with outbound rules gets an error and a log entry.
func (r ruleSet) block(match []expr.Any) [][]expr.Any {
	drop := append(r.resetRevoked(match), rule(match, verdict(expr.VerdictDrop)))
	if !r.egress {
		return drop
	}
	return slices.Insert(drop, 0, rule(ruled(), match, refuse()))
}

// listRules are the rules for one set of an addressList. They accept a guest's packets to its addresses, and other packets from them. Only
// permits leads to them, which has matched the link.
func (r ruleSet) listRules(set string) [][]expr.Any {
	return [][]expr.Any{
		rule(iif(expr.CmpOpEq, r.plan.own()), destination(set), verdict(expr.VerdictAccept)),
		rule(iif(expr.CmpOpNeq, r.plan.own()), source(set), verdict(expr.VerdictAccept)),
	}
}

// permits jumps to the chain of the packet's link, if it has one.
func permits(link expr.MetaKey) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: link, Register: 1},
		&expr.Lookup{SourceRegister: 1, SetName: setPermits, IsDestRegSet: true, DestRegister: unix.NFT_REG_VERDICT},
	}
}

func ruled() []expr.Any { return lookup(expr.MetaKeyIIFNAME, setRuled, false) }

func injected() []expr.Any { return lookup(expr.MetaKeyIIFNAME, setInjected, false) }

func proxied() []expr.Any { return lookup(expr.MetaKeyIIFNAME, setProxied, false) }

func refuse() []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chainRefuse}}
}

func redirect(to netip.AddrPort) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: to.Addr().AsSlice()},
		&expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(to.Port())},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1, RegProtoMin: 2},
	}
}

// rate matches while the packet's link is within the rate or, with over, while it exceeds the rate.
func rate(set string, perSecond uint32, over bool) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Dynset{SrcRegKey: 1, SetName: set, Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: []expr.Any{
			&expr.Limit{Type: expr.LimitTypePkts, Rate: uint64(perSecond), Unit: expr.LimitTimeSecond, Burst: perSecond, Over: over},
		}},
	}
}

// logTo sends the packet's headers to an NFLOG group, with the verdict as the prefix.
func logTo(group uint16, prefix string) []expr.Any {
	const fields = 1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN | 1<<unix.NFTA_LOG_QTHRESHOLD
	return []expr.Any{&expr.Log{Key: fields, Group: group, Data: []byte(prefix), Snaplen: logSnapBytes, QThreshold: 1}}
}
