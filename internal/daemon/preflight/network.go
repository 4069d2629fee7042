package preflight

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// guestLinks is the name prefix of the guests' interfaces on the host, and nodeTables is that of the nodes' nftables tables.
	guestLinks = "clo"
	nodeTables = "cloister_"
)

// guestLink matches the names of a sandbox's link and of a node's tunnel, but not a name such as cloudbr0.
var guestLink = regexp.MustCompile(`^` + guestLinks + `([a-z0-9]{12}|-[a-z0-9]{6})$`)

// IsGuestLink reports whether a node has created a network interface.
func IsGuestLink(name string) bool { return guestLink.MatchString(name) }

// networkFacts is the result of creating an interface and a table in a temporary namespace.
type networkFacts struct{ space, link, table, limit error }

func checkNftables(_ context.Context, s Settings) []Finding {
	var f networkFacts
	f.space = inFreshNetwork(func() error {
		f.link = tryLink()
		if f.table = tryTable(!s.NoConnectionLimit); f.table != nil && tryTable(false) == nil {
			f.table, f.limit = nil, f.table
		}
		return nil
	})
	return evalNetwork(f)
}

func tryLink() error {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer nl.Close()
	return nl.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "probe0"}, PeerName: "probe1"})
}

// tryTable creates a table with each kind of rule that a node needs.
func tryTable(withLimit bool) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	t := conn.AddTable(&nftables.Table{Name: nodeTables + "probe", Family: nftables.TableFamilyINet})
	denied, tracked, err := probeSets(conn, t)
	if err != nil {
		return err
	}
	early := conn.AddChain(&nftables.Chain{
		Name: "early", Table: t, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityMangle,
	})
	conn.AddRule(&nftables.Rule{Table: t, Chain: early, Exprs: []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(expr.CtStateBitINVALID)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	conn.AddRule(&nftables.Rule{Table: t, Chain: early, Exprs: []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Lookup{SourceRegister: 1, SetName: denied.Name, SetID: denied.ID},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	if withLimit {
		conn.AddRule(&nftables.Rule{Table: t, Chain: early, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
			&expr.Dynset{
				SrcRegKey: 1, SetName: tracked.Name, SetID: tracked.ID, Operation: unix.NFT_DYNSET_OP_ADD,
				Exprs: []expr.Any{&expr.Connlimit{Count: 1, Flags: expr.NFT_CONNLIMIT_F_INV}},
			},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
	}
	late := conn.AddChain(&nftables.Chain{
		Name: "late", Table: t, Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource,
	})
	conn.AddRule(&nftables.Rule{Table: t, Chain: late, Exprs: []expr.Any{&expr.Masq{}}})
	if err := conn.Flush(); err != nil {
		return err
	}
	conn.DelTable(t)
	return conn.Flush()
}

// probeSets adds a set of each kind that a node uses: pairs, ranges, and one that rules add to.
func probeSets(conn *nftables.Conn, t *nftables.Table) (denied, tracked *nftables.Set, err error) {
	pairs := &nftables.Set{Table: t, Name: "pairs", KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeIPAddr)}
	denied = &nftables.Set{Table: t, Name: "denied", KeyType: nftables.TypeIPAddr, Interval: true}
	tracked = &nftables.Set{Table: t, Name: "tracked", KeyType: nftables.TypeIFName, Dynamic: true, Size: 16}
	span := []nftables.SetElement{{Key: []byte{10, 0, 0, 0}}, {Key: []byte{11, 0, 0, 0}, IntervalEnd: true}}
	return denied, tracked, errors.Join(conn.AddSet(pairs, nil), conn.AddSet(denied, span), conn.AddSet(tracked, nil))
}

func evalNetwork(f networkFacts) []Finding {
	if f.space != nil {
		return []Finding{fail("nftables", fmt.Sprintf("not tested: %v", f.space), "run as root, on a kernel with network namespaces")}
	}
	link, table := ok("links", "veth interfaces can be created"), ok("nftables", "the required kinds of rules work")
	if f.link != nil {
		link = fail("links", fmt.Sprintf("cannot create a veth interface: %v", f.link), "modprobe veth (CONFIG_VETH)")
	}
	if f.table != nil {
		table = fail("nftables", fmt.Sprintf("cannot create a table with the required rules: %v", f.table),
			"modprobe -a nf_tables nft_ct nft_masq nft_chain_nat (CONFIG_NF_TABLES_INET, CONFIG_NFT_CT, CONFIG_NFT_MASQ)")
	}
	if f.limit != nil {
		table = fail("nftables", fmt.Sprintf("cannot limit the connections of sandboxes: %v", f.limit),
			"modprobe nft_connlimit (CONFIG_NFT_CONNLIMIT), or set sandbox-connections to 0: one sandbox can then fill the host's connection tracking table")
	}
	return []Finding{link, table}
}

func checkForwarding(_ context.Context, s Settings) []Finding {
	const path = "/proc/sys/net/ipv4/ip_forward"
	value, known := readNumber(path)
	return []Finding{evalForwarding(value, known, unix.Access(path, unix.W_OK) == nil, s.NodeRuns)}
}

func evalForwarding(value int64, known, writable, nodeRuns bool) Finding {
	const check = "ip forwarding"
	switch {
	case known && value == 1:
		return ok(check, "on")
	case nodeRuns:
		return fail(check, "net.ipv4.ip_forward is off: sandboxes cannot reach the internet or each other", "sysctl -w net.ipv4.ip_forward=1")
	case writable:
		return ok(check, "off; Cloister enables net.ipv4.ip_forward at startup and leaves it enabled")
	}
	return fail(check, "net.ipv4.ip_forward is off and cannot be changed from here", "on the host, run: sysctl -w net.ipv4.ip_forward=1")
}

func checkRange(_ context.Context, s Settings) []Finding {
	if s.Overlaps == nil {
		return nil
	}
	overlaps, err := s.Overlaps()
	return evalRange(s.Range, overlaps, err)
}

func evalRange(guests netip.Prefix, overlaps []Overlap, err error) []Finding {
	const check = "address range"
	if err != nil {
		return []Finding{warn(check, fmt.Sprintf("cannot compare %s with the host's addresses and routes: %v", guests, err), "run as root")}
	}
	var out []Finding
	for _, o := range overlaps {
		f := fail(check, o.Text, o.Remedy)
		if o.Kind == "route" || o.Kind == OverlapNetworks {
			f.Level = LevelWarn // guest routes are more specific, so only part of the network is lost; and networks are optional
		}
		out = append(out, f)
	}
	if len(out) == 0 {
		out = append(out, ok(check, fmt.Sprintf("nothing else uses %s", guests)))
	}
	return out
}

func checkResolvers(_ context.Context, s Settings) []Finding {
	if s.Resolvers == nil {
		return nil
	}
	vendor, _ := os.ReadFile("/sys/class/dmi/id/sys_vendor") // some hosts have no DMI
	return []Finding{evalResolvers(s.Resolvers(), strings.TrimSpace(string(vendor)))}
}

// isVPCResolver reports whether an address can be that of Amazon's resolver: a fixed one, or the third of a VPC, which has at least 16.
func isVPCResolver(a netip.Addr) bool {
	return a.Is4() && (a == netip.AddrFrom4([4]byte{169, 254, 169, 253}) || a.IsPrivate() && a.As4()[3]%16 == 2)
}

func evalResolvers(addrs []netip.Addr, vendor string) Finding {
	const check = "name servers"
	if len(addrs) == 0 {
		return warn(check, "the host's resolv.conf lists no DNS server that sandboxes can reach (they use IPv4 and cannot connect to the host)", "set resolvers to a reachable DNS server, such as 1.1.1.1")
	}
	if vendor == "Amazon EC2" && isVPCResolver(addrs[0]) {
		return warn(check, "the host and all its sandboxes share Amazon's limit of 1,024 DNS packets per second at "+addrs[0].String(),
			"run a caching DNS server on another host, and set resolvers to its address")
	}
	names := make([]string, 0, len(addrs))
	for _, a := range addrs {
		names = append(names, a.String())
	}
	return ok(check, "sandboxes use "+strings.Join(names, ", "))
}
