package guestnet

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netns"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestPermittedAddresses applies random rules one after another, and compares the result with a direct evaluation. The kernel must accept each
// change, because the fallback replaces the whole table.
func TestPermittedAddresses(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "a", true)
	random := rand.New(rand.NewPCG(1, 2))
	address := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}) }
	list := func() (out []string) {
		for range random.IntN(6) {
			out = append(out, netip.PrefixFrom(address(random.IntN(256)), min(32, 25+random.IntN(11))).String())
		}
		if random.IntN(4) == 0 { // the sets change their capacity
			for n := range 50 + random.IntN(78) {
				out = append(out, address(2*n).String())
			}
		}
		if random.IntN(3) == 0 {
			out = append(out, []string{types.AllTraffic, "255.255.255.255"}[random.IntN(2)])
		}
		return out
	}
	parse := func(entries []string) (out []netip.Prefix) {
		for _, entry := range entries {
			p, _ := types.ParseEgressRange(entry)
			out = append(out, p)
		}
		return out
	}
	seed := m.fw.rules.all.seed // each replacement draws a new one
	for range 200 {
		rules := &types.EgressRules{Allow: list(), Deny: list()}
		must(t, m.SetPolicy(t.Context(), "a", Policy{Rules: rules}))
		if m.fw.rules.all.seed != seed {
			t.Fatalf("the table was replaced for %+v", rules)
		}
		inKernel, allow, deny := permittedInKernel(t, m.fw, a.Link), parse(rules.Allow), parse(rules.Deny)
		for n := range 256 {
			has := func(p netip.Prefix) bool { return p.Contains(address(n)) }
			want := slices.ContainsFunc(allow, has) || !slices.ContainsFunc(deny, has)
			if got := inKernel(address(n)); got != want {
				t.Fatalf("%+v permit %s: %t, want %t", rules, address(n), got, want)
			}
		}
	}
	must(t, m.Release(t.Context(), "a"))
	if m.fw.rules.all.seed != seed {
		t.Error("the table was replaced for a release")
	}
}

// permittedInKernel reads the sets of the chain that a link jumps to, and returns a function that looks an address up in them.
func permittedInKernel(t *testing.T, f *firewall, link string) func(netip.Addr) bool {
	t.Helper()
	read := func(set string) []nftables.SetElement {
		elements, err := f.conn.GetSetElements(f.set(set))
		must(t, err)
		return elements
	}
	var bounds, singles []nftables.SetElement
	for _, jump := range read(setPermits) {
		if bytes.Equal(jump.Key, nameKey(link)) {
			name := regexp.MustCompile(listPrefix + `\d+`).Find(jump.Val) // the encoded verdict
			if bounds = read(string(name)); singlesCapacity(f.permits[link].permitted) > 0 {
				singles = read(string(name) + singlesSuffix)
			}
		}
	}
	return func(a netip.Addr) bool {
		var last *nftables.SetElement
		for i, e := range bounds {
			if bytes.Compare(e.Key, a.AsSlice()) <= 0 && (last == nil || bytes.Compare(e.Key, last.Key) > 0) {
				last = &bounds[i]
			}
		}
		return last != nil && !last.IntervalEnd || slices.ContainsFunc(singles, func(e nftables.SetElement) bool { return bytes.Equal(e.Key, a.AsSlice()) })
	}
}

// TestRulesLeaveNetworksAlone checks that a member with rules by name reaches its peers and openings on a port that the rules redirect.
func TestRulesLeaveNetworksAlone(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	a, peer := l.joined(m, "a", "10.176.1.2", "x"), l.joined(m, "b", "10.176.1.3", "x")
	rules := &types.EgressRules{Allow: []string{"a.test"}, Deny: []string{types.AllTraffic}}
	must(t, m.SetPolicy(t.Context(), "a", Policy{Rules: rules, Member: member("10.176.1.2", "x")}))
	must(t, m.RouteFilter())
	must(t, l.enter(peer, func() error { _, err := l.serve(":80"); return err }))
	web := l.serveIn(l.outside, outsideAddr+":80")
	l.wantReach(a, port("10.176.1.3", web), "10.176.1.2")
	l.wantRefused(a, web) // no filter is running
	must(t, m.SetExposure(Exposure{Openings: []Opening{{Network: ":x", To: web}}}))
	l.wantReach(a, web, hostAddr)
	nft(t, "list ruleset")
}

// TestKernelWithoutEgressChains checks the table that remains if the kernel rejects the chains for outbound rules.
func TestKernelWithoutEgressChains(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	open, ruled, web := l.acquire(m, "open", true), l.acquire(m, "ruled", true), l.serveIn(l.outside, outsideAddr+":0")
	p := Policy{Rules: &types.EgressRules{Deny: []string{"192.0.2.7"}}}
	must(t, m.SetPolicy(t.Context(), "ruled", p))
	m.fw.rules.egress = false
	must(t, m.fw.write())
	l.wantNoReach(ruled, web)
	l.wantReach(open, web, hostAddr)
	must(t, m.SetPolicy(t.Context(), "ruled", p)) // tries the chains again
	l.wantReach(ruled, web, hostAddr)
}

func TestLongListsAreLimitedPerNode(t *testing.T) {
	f := newFirewall(ruleSet{}, 0, netns.None())
	list := func(n int) *permit { return &permit{permitted: make([]span, n)} }
	f.permits["full"], f.permits["short"] = *list(maxSpans - 100), *list(shortSpans)
	if err := f.checkSpans("new", list(100)); err != nil {
		t.Errorf("a list that just fits: %v", err)
	}
	if err := f.checkSpans("new", list(101)); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("a list that does not fit: %v", err)
	}
	f.permits["full"] = *list(maxSpans)
	if err := f.checkSpans("new", list(shortSpans)); err != nil {
		t.Errorf("a short list on a full node: %v", err)
	}
}
