package guestnet

import (
	"net/netip"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestMirrorOpensOnePort checks that guests reach the mirror under their own address with any policy, and nothing else beside it.
func TestMirrorOpensOnePort(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "a", true)
	must(t, m.RouteFilter())
	mirror, other := l.serveIn(l.host, m.MirrorAddr().String()), l.serveIn(l.host, m.MirrorAddr().Addr().String()+":0")
	l.wantNoReach(a, mirror)
	must(t, m.OpenMirror())
	l.wantReach(a, mirror, a.GuestAddr.String())
	l.wantNoReach(a, other)
	l.wantNoReach(a, l.serveIn(l.host, netip.AddrPortFrom(a.Gateway, MirrorPort).String()))

	must(t, m.SetServices(types.Services{}))
	for _, p := range []Policy{{}, {Rules: &types.EgressRules{Allow: []string{"example.org"}, Deny: []string{types.AllTraffic}}}, {AllowInternet: true}} {
		must(t, m.SetPolicy(t.Context(), "a", p))
		l.wantReach(a, mirror, a.GuestAddr.String())
		if got := m.PolicyOf(a.GuestAddr); got != p {
			t.Errorf("got the policy %+v, want %+v", got, p)
		}
	}
	must(t, m.Release(t.Context(), "a"))
	for _, address := range []netip.Addr{a.GuestAddr, a.Gateway, {}} {
		if got := m.PolicyOf(address); got != (Policy{}) {
			t.Errorf("%s has the policy %+v", address, got)
		}
	}
}
