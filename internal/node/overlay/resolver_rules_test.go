package overlay

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// TestResolverFollowsOutboundRules checks that only a member's allowed names are forwarded, also while the daemon is stopped.
func TestResolverFollowsOutboundRules(t *testing.T) {
	forwarded := make(chan string, 10)
	upstream := serveDNS(t, func(w dns.ResponseWriter, q *dns.Msg) {
		forwarded <- q.Question[0].Name
		_ = w.WriteMsg(new(dns.Msg).SetReply(q))
	})
	n := &Node{links: map[types.SandboxID]attached{}, byLinkAddr: map[netip.Addr]types.SandboxID{}, cfg: Config{Resolvers: []netip.Addr{upstream.Addr()}}}
	guest := netip.MustParseAddr("10.231.0.1")
	n.attach("iclient", guest, guestnet.Policy{
		Rules:  &types.EgressRules{Allow: []string{"a.test"}, Deny: []string{types.AllTraffic}},
		Member: types.NetworkMember{ID: "iclient", Network: "x", Name: "db", Address: netip.MustParseAddr("10.176.0.1")},
	})
	for _, node := range []*Node{n, reloadDNSSnapshot(t, n)} {
		r := &resolver{node: node, inFlight: make(chan struct{}, 1), port: upstream.Port()}
		for name, want := range map[string]int{"b.test.": dns.RcodeRefused, "secret.": dns.RcodeRefused, "db.": dns.RcodeSuccess, "a.test.": dns.RcodeSuccess} {
			w := &reply{from: guest}
			if r.ServeDNS(w, new(dns.Msg).SetQuestion(name, dns.TypeA)); w.got.Rcode != want {
				t.Errorf("%s: %s, want %s", name, dns.RcodeToString[w.got.Rcode], dns.RcodeToString[want])
			}
		}
		if len(forwarded) != 1 || <-forwarded != "a.test." {
			t.Fatal("the upstream server has not received exactly the allowed name")
		}
	}
}
