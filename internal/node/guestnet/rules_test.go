package guestnet

import (
	"net/netip"
	"testing"

	"github.com/google/nftables/expr"
)

// TestMapLookupsSetDestRegister checks that each map lookup has a destination register. Kernels before 6.5 reject the whole table otherwise.
func TestMapLookupsSetDestRegister(t *testing.T) {
	own := netip.MustParseAddr(hostOverlayAddr)
	r := ruleSet{
		plan:   plan{name: labName, prefix: netip.MustParsePrefix(labRange)},
		egress: true, connections: 1, all: connBuckets{count: 1, size: 1},
		overlay: Overlay{Range: netip.MustParsePrefix(overlayRange), Resolver: netip.MustParseAddr(ownResolver)},
		exposure: Exposure{
			Own: own, Hosts: map[netip.Addr][]string{own: {":x"}},
			Openings: []Opening{{Network: ":x", To: netip.MustParseAddrPort(upstreamDNS + ":80")}},
		},
	}
	isMap, seen := make(map[string]bool), make(map[string]bool)
	for set := range r.sets() {
		isMap[set.Name] = set.IsMap
	}
	for _, ch := range r.chains() {
		for i, exprs := range ch.rules {
			for _, e := range exprs {
				l, ok := e.(*expr.Lookup)
				if !ok {
					continue
				}
				seen[l.SetName] = true
				if l.IsDestRegSet != isMap[l.SetName] {
					t.Errorf("chain %s, rule %d: lookup in %s has a destination register: %v; want %v", ch.name, i, l.SetName, l.IsDestRegSet, isMap[l.SetName])
				}
			}
		}
	}
	for _, name := range []string{setGroups, setInward, setOutward, setMembers, setOpenings, setShown, setPermits} {
		if !seen[name] {
			t.Errorf("no rule looks %s up", name)
		}
	}
}
