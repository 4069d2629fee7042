package guestnet

import (
	"net/netip"
	"testing"
)

func TestHTTPProxyIsReachable(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.Denied = []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")} })
	open, closed := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", false)
	remote, local := l.serveIn(l.outside, outsideAddr+":0"), l.serveIn(l.host, hostAddr+":0")

	must(t, m.SetHTTPProxy([]netip.AddrPort{remote}))
	l.wantReach(open, remote, hostAddr)
	l.wantNoReach(open, l.serveIn(l.outside, outsideAddr+":0"))
	l.wantNoReach(closed, remote)

	must(t, m.SetHTTPProxy([]netip.AddrPort{local}))
	l.wantReach(open, local, open.GuestAddr.String())
	l.wantNoReach(open, remote)
	l.wantNoReach(closed, local)
}
