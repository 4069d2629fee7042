package guestnet

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// The names of the table's sets.
const (
	setGuests    = "guests"    // link . address: the allowed source address of each link
	setInternet  = "internet"  // links that may open connections to the outside
	setDenied    = "denied"    // destinations that guests must not reach
	setResolvers = "resolvers" // DNS servers that guests may query even if setDenied covers them
	setRange     = "range"     // the node's own range; other nodes on this host read it
	setTracked   = "tracked"   // counts the tracked connections of each link
	setHeaps     = "heaps"     // counts those of all links, in hash buckets
)

// nameBytes is the size of an interface name in a set's key.
const nameBytes = unix.IFNAMSIZ

// ruleSet is the fixed part of a node's table.
type ruleSet struct {
	plan        plan
	denied      []netip.Prefix
	resolvers   []netip.Addr
	former      []netip.Addr // earlier resolvers
	connections int          // limit on one guest's tracked connections; 0 means none
	all         connBuckets
	httpProxy   []netip.AddrPort
	services    types.Services
	overlay     Overlay
	exposure    Exposure
	egress      bool   // the table has the chains for outbound rules
	mirror      bool   // guests may connect to the registry mirror
	noFIB       bool   // the kernel lacks nft_fib_inet
	host        []span // the elements of setHost
}

// chain is one chain with its rules. Only a base chain has a kind, a hook and a priority.
type chain struct {
	name     string
	kind     nftables.ChainType
	hook     *nftables.ChainHook
	priority nftables.ChainPriority
	rules    [][]expr.Any
}

// add adds the chain with its rules to a transaction.
func (ch chain) add(c *nftables.Conn, t *nftables.Table) {
	ref := &nftables.Chain{Name: ch.name, Table: t}
	if ch.hook != nil {
		ref.Type, ref.Hooknum, ref.Priority, ref.Policy = ch.kind, ch.hook, &ch.priority, new(nftables.ChainPolicyAccept)
	}
	c.AddChain(ref)
	for _, exprs := range ch.rules {
		c.AddRule(&nftables.Rule{Table: t, Chain: ref, Exprs: exprs})
	}
}

func (r ruleSet) tableRef() *nftables.Table {
	return &nftables.Table{Name: r.plan.table(), Family: nftables.TableFamilyINet}
}

// sets returns the table's sets with their fixed elements.
func (r ruleSet) sets() map[*nftables.Set][]nftables.SetElement {
	t := r.tableRef()
	ifname, addr := nftables.TypeIFName, nftables.TypeIPAddr
	pair := nftables.MustConcatSetType(ifname, addr)
	out := map[*nftables.Set][]nftables.SetElement{
		{Table: t, Name: setGuests, KeyType: pair}:                 nil,
		{Table: t, Name: setInternet, KeyType: ifname}:             nil,
		{Table: t, Name: setResolvers, KeyType: addr}:              addrElements(r.knownResolvers()),
		{Table: t, Name: setDenied, KeyType: addr, Interval: true}: spanElements(r.deniedSpans()),
		{Table: t, Name: setRange, KeyType: addr, Interval: true}:  intervalElements([]netip.Prefix{r.plan.prefix}),
	}
	out[&nftables.Set{Table: t, Name: setDrops, KeyType: addr, Dynamic: true, Size: maxRecorded, HasTimeout: true, Timeout: useRetention}] = nil
	r.addServiceSets(out)
	if r.connections > 0 {
		out[&nftables.Set{Table: t, Name: setTracked, KeyType: ifname, Dynamic: true, Size: 1 << 16}] = nil
	}
	if r.noFIB {
		out[&nftables.Set{Table: t, Name: setHost, KeyType: addr, Interval: true}] = spanElements(r.host)
	}
	if r.all.count > 0 {
		out[r.all.set(t)] = nil
	}
	if r.egress {
		for _, set := range r.egressSets() {
			out[set] = nil
		}
	}
	if r.overlay.Range.IsValid() {
		s := r.overlaySets()
		openings, shown := r.exposureSets()
		for _, set := range []*nftables.Set{s.groups, s.members, s.inward, s.outward, s.aliases, s.asleep, s.wanted, s.used, openings, shown} {
			out[set] = nil
		}
	}
	return out
}

// chains returns the rules. The source, local and input chains filter only packets from guests. An accept verdict applies only to this
// table, so the host's other firewalls still see the packet.
func (r ruleSet) chains() []chain {
	established := ctState(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED)
	services := r.serviceRules()
	overlay, first := r.overlayRules(), slices.Concat([]chain{fullChain()}, r.markChains(), r.egressChains(), services.chains, r.inward())
	if r.overlay.Range.IsValid() {
		first = slices.Concat(first, []chain{r.toTunnel(), r.useChain()}, r.aliasChains())
	}
	if r.exposed() {
		outward, outside := r.hostRules()
		first, overlay.outside = append(first, outward), append(overlay.outside, outside...)
	}
	return append(first, []chain{
		// Before connection tracking, so that spoofed sources and denied destinations create no entry.
		{"source", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw, slices.Concat(overlay.source, [][]expr.Any{
			rule(iif(expr.CmpOpNeq, r.plan.own()), verdict(expr.VerdictAccept)),
			rule(ipv4(expr.CmpOpNeq), verdict(expr.VerdictDrop)),
			rule(r.spoofed(), verdict(expr.VerdictDrop)),
		}, r.guarded(), r.openRule(), services.source, [][]expr.Any{
			rule(r.toResolver(unix.IPPROTO_UDP), verdict(expr.VerdictAccept)),
			rule(r.toResolver(unix.IPPROTO_TCP), verdict(expr.VerdictAccept)),
		}, r.block(destination(setDenied)))},
		// Before the host's own DNAT, which would turn a connection to a published host port into a forwarded one.
		{"local", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle, r.local(established)},
		{"input", nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityFilter - 10, slices.Concat(overlay.input, r.mirrorRules(false), r.filterInput(), services.input, r.httpProxyInput(), [][]expr.Any{
			rule(iif(expr.CmpOpNeq, r.plan.own()), verdict(expr.VerdictAccept)),
			rule(established, verdict(expr.VerdictAccept)),
		}, r.openRule(), [][]expr.Any{
			rule(verdict(expr.VerdictDrop)),
		})},
		{"forward", nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter - 10, slices.Concat(overlay.forward, [][]expr.Any{
			// The route's MTU may have dropped below the one that the guest started with.
			rule(iif(expr.CmpOpEq, r.plan.own()), clampMSS()),
			rule(oif(expr.CmpOpEq, r.plan.own()), clampMSS()),
			rule(iif(expr.CmpOpEq, r.plan.own()), oif(expr.CmpOpEq, linkPrefix), verdict(expr.VerdictDrop)),
		}, r.openRule(iif(expr.CmpOpEq, r.plan.own())), services.forward, r.forwardOut(), [][]expr.Any{
			rule(oif(expr.CmpOpNeq, r.plan.own()), verdict(expr.VerdictAccept)),
		}, r.forwardIn(established), [][]expr.Any{
			rule(verdict(expr.VerdictDrop)),
		})},
		{"outside", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource, append(overlay.outside, [][]expr.Any{
			rule(source(setRange), oif(expr.CmpOpNeq, linkPrefix), []expr.Any{&expr.Masq{}}),
		}...)},
	}...)
}

func (r ruleSet) local(established []expr.Any) [][]expr.Any {
	out := [][]expr.Any{
		rule(iif(expr.CmpOpNeq, r.plan.own()), verdict(expr.VerdictAccept)),
		rule(established, verdict(expr.VerdictAccept)),
		rule(ctState(expr.CtStateBitINVALID), verdict(expr.VerdictDrop)),
	}
	out = slices.Insert(out, 1, append(r.mirrorRules(true), r.serviceRules().local...)...)
	out = append(out, r.block(destination(setRange))...) // including unassigned addresses, so that guests cannot probe which exist
	here := r.toHost(expr.CmpOpEq)
	if open := r.openRule(here); open != nil { // connections to openings are subject to the limits too
		out = slices.Concat(out, r.full(here), open)
	}
	return slices.Concat(out, r.block(here), r.full())
}

// full drops new connections from guests that are at their limit.
func (r ruleSet) full(when ...[]expr.Any) [][]expr.Any {
	var out [][]expr.Any
	fresh, drop := append(when, ctState(expr.CtStateBitNEW)), []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chainFull}}
	if r.connections > 0 {
		link := &expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}
		own := counted(1, setTracked, uint32(r.connections)) //nolint:gosec // checked by New
		out = append(out, rule(append(slices.Clone(fresh), []expr.Any{link, own}, drop)...))
	}
	if r.all.count > 0 {
		out = append(out, rule(append(slices.Clone(fresh), r.all.full(), drop)...))
	}
	return out
}

// spoofed matches packets whose source address does not belong to their link.
func (r ruleSet) spoofed() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: unix.NFT_REG_1},
		&expr.Payload{DestRegister: unix.NFT_REG_2, Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4},
		&expr.Lookup{SourceRegister: unix.NFT_REG_1, SetName: setGuests, Invert: true},
	}
}

func (r ruleSet) toResolver(protocol byte) []expr.Any {
	return slices.Concat(destination(setResolvers), toPort(protocol, 53))
}

func toPort(protocol byte, port uint16) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(port)},
	}
}

func rule(parts ...[]expr.Any) []expr.Any { return slices.Concat(parts...) }

func verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

// iif matches the start of the incoming interface's name.
func iif(op expr.CmpOp, prefix string) []expr.Any { return nameMatch(expr.MetaKeyIIFNAME, op, prefix) }

// oif matches the start of the outgoing interface's name.
func oif(op expr.CmpOp, prefix string) []expr.Any { return nameMatch(expr.MetaKeyOIFNAME, op, prefix) }

func nameMatch(key expr.MetaKey, op expr.CmpOp, prefix string) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: []byte(prefix)},
	}
}

func ipv4(op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: []byte{unix.NFPROTO_IPV4}},
	}
}

// destination matches IPv4 packets to an address in the set.
func destination(set string) []expr.Any { return address(16, set) }

// source matches IPv4 packets from an address in the set.
func source(set string) []expr.Any { return address(12, set) }

func address(offset uint32, set string) []expr.Any {
	return slices.Concat(ipv4(expr.CmpOpEq), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		&expr.Lookup{SourceRegister: 1, SetName: set},
	})
}

func lookup(key expr.MetaKey, set string, invert bool) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1},
		&expr.Lookup{SourceRegister: 1, SetName: set, Invert: invert},
	}
}

// ctState matches connections in any of the states.
func ctState(states uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4,
			Mask: binaryutil.NativeEndian.PutUint32(states), Xor: make([]byte, 4),
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

// nameKey is an interface's name as a set's key.
func nameKey(link string) []byte {
	key := make([]byte, nameBytes)
	copy(key, link)
	return key
}

func addrElements(addrs []netip.Addr) []nftables.SetElement {
	var out []nftables.SetElement
	for _, a := range addrs {
		if a.Is4() {
			out = append(out, nftables.SetElement{Key: a.AsSlice()})
		}
	}
	return out
}

// intervalElements turns prefixes, which may overlap, into the kernel's form: the start of each disjoint interval and
// the first address after it.
func intervalElements(prefixes []netip.Prefix) []nftables.SetElement {
	return spanElements(spans(prefixes))
}

func spanElements(list []span) []nftables.SetElement {
	var out []nftables.SetElement
	for _, s := range list {
		out = append(out, nftables.SetElement{Key: key32(s.from)})
		if s.to <= 0xffffffff {
			out = append(out, nftables.SetElement{Key: key32(s.to), IntervalEnd: true})
		}
	}
	return out
}

// deniedSpans returns the destinations that guests must not reach. It excludes the node's own range, because responses to the host go
// there. The other chains block all other traffic to it.
func (r ruleSet) deniedSpans() []span {
	return without(spans(append(types.BlockedPrefixes(), r.denied...)), spans([]netip.Prefix{r.plan.prefix}))
}

func key32(v uint64) []byte { return binary.BigEndian.AppendUint32(nil, uint32(v)) } //nolint:gosec // below 2^32
