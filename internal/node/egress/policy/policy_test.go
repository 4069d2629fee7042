package policy

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestDecisionsNameTheMostSpecificRule(t *testing.T) {
	p := New(&types.EgressRules{
		Allow: []string{"192.0.2.0/24", "192.0.2.7", "A.test", "*.a.test", "*.x.a.test"},
		Deny:  []string{"192.0.2.9", "198.51.100.0/24", types.AllTraffic},
	})
	for address, want := range map[string]Decision{
		"192.0.2.7": {true, "192.0.2.7"}, "192.0.2.9": {true, "192.0.2.0/24"}, "198.51.100.1": {false, "198.51.100.0/24"}, "203.0.113.1": {false, types.AllTraffic},
	} {
		if got := p.Address(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s: %+v, want %+v", address, got, want)
		}
	}
	denied := Decision{false, types.AllTraffic}
	for name, want := range map[string]Decision{
		"a.test.": {true, "A.test"}, "x.a.test": {true, "*.a.test"}, "z.y.X.a.test": {true, "*.x.a.test"}, "xa.test": denied, "test": denied, "*.a.test": denied, "": denied,
	} {
		if got := p.Name(name); got != want {
			t.Errorf("%q: %+v, want %+v", name, got, want)
		}
	}
}

// FuzzResolve checks that no query of a guest sends anything upstream but an allowed name and a type.
func FuzzResolve(f *testing.F) {
	for _, name := range []string{"a.test.", "x.b.test.", "c.test.", `x\.b.test.`, `x\000.b.test.`} {
		seed, err := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, true).Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(seed)
	}
	p := New(&types.EgressRules{Allow: []string{"a.test", "*.b.test"}, Deny: []string{types.AllTraffic}})
	f.Fuzz(func(t *testing.T, packet []byte) {
		var q dns.Msg
		if q.Unpack(packet) != nil || len(q.Question) != 1 {
			return
		}
		sent := false
		m, d := p.Resolve(&q, []netip.Addr{netip.MustParseAddr("192.0.2.53")}, func(up *dns.Msg, _ []netip.Addr) *dns.Msg {
			sent = true
			name, labels := up.Question[0].Name, dns.SplitDomainName(up.Question[0].Name)
			if name != "a.test." && (len(labels) < 3 || strings.Join(labels[len(labels)-2:], " ") != "b test") {
				t.Errorf("upstream query for %q", name)
			}
			if len(up.Answer)+len(up.Ns) > 0 || len(up.Extra) != 1 || len(up.IsEdns0().Option) > 0 {
				t.Errorf("the upstream query has more than a question:\n%s", up)
			}
			return new(dns.Msg).SetReply(up)
		})
		if sent != d.Allowed || m.Id != q.Id || (m.Rcode == dns.RcodeRefused) == d.Allowed {
			t.Errorf("decision %+v, sent upstream: %t, response:\n%s", d, sent, m)
		}
	})
}

func BenchmarkName(b *testing.B) {
	for _, n := range []int{10, 10_000} {
		rules := &types.EgressRules{Deny: []string{types.AllTraffic}}
		for i := range n {
			rules.Allow = append(rules.Allow, fmt.Sprintf("*.host%d.test", i))
		}
		p := New(rules)
		b.Run(fmt.Sprintf("rules=%d", n), func(b *testing.B) {
			for b.Loop() {
				p.Name("files.cdn.host7.test")
			}
		})
	}
}
