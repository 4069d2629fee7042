package guestnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

func TestRangeIsFull(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.Range = netip.MustParsePrefix("10.199.8.0/28") })
	ctx := t.Context()
	seen := make(map[netip.Addr]bool)
	for i := range 6 {
		a := l.acquire(m, types.SandboxID("s"+strconv.Itoa(i)), true)
		seen[a.GuestAddr] = true
	}
	if len(seen) != 6 {
		t.Fatalf("%d different addresses for 6 sandboxes", len(seen))
	}
	if _, err := m.Acquire(ctx, "more", Policy{}); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("acquire from a full range: %v, want %v", err, errdefs.ErrExhausted)
	}
	if _, err := m.Acquire(ctx, "s1", Policy{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("second network of one sandbox: %v, want %v", err, errdefs.ErrConflict)
	}
	must(t, m.Release(ctx, "s3"))
	must(t, m.Release(ctx, "s3"))
	polltest.Until(t, "the freed address to be reusable", func() bool {
		m.reap()
		_, err := m.Acquire(ctx, "more", Policy{})
		return err == nil
	})
	if u := m.Usage(); u.Attached != 6 || u.Capacity != 6 {
		t.Errorf("usage %+v, want 6 of 6 attached", u)
	}
}

func TestPool(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.PoolSize = 3 })
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- m.Run(ctx) }()
	full := func() bool { return m.Usage().Ready == 3 }
	polltest.Until(t, "the pool is full", full)
	web := l.serveIn(l.outside, outsideAddr+":0")
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", false)
	l.wantReach(a, web, hostAddr)
	l.wantRefused(b, web)
	polltest.Until(t, "the pool is full again", full)
	must(t, m.Release(ctx, "sandboxa"))
	polltest.Until(t, "the link is gone", func() bool { return !hasLink(a.Link) })
	polltest.Until(t, "the address is free", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return len(m.released) == 0
	})
	stop()
	must(t, <-ended)
	polltest.Until(t, "only the sandbox's link is left", func() bool {
		links, err := m.wire.list()
		return err == nil && len(links) == 1
	})
}

func TestRulesAreRestored(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "sandboxa", true)
	web := l.serveIn(l.outside, outsideAddr+":0")
	everywhere := l.serveIn(l.host, "0.0.0.0:0")
	for _, damage := range []string{"flush ruleset\n", "flush chain inet cloister_" + labName + " input\n"} {
		nft(t, damage)
		if intact, _ := m.fw.intact(); intact {
			t.Errorf("after %q the rules are reported as intact", damage)
		}
		m.guard()
		if intact, err := m.fw.intact(); !intact {
			t.Errorf("after %q and guard: not intact, %v", damage, err)
		}
		l.wantReach(a, web, hostAddr)
		l.wantNoReach(a, port(hostAddr, everywhere))
	}
	// A change of one sandbox repairs the rest as well.
	nft(t, "flush ruleset\n")
	l.acquire(m, "sandboxb", false)
	l.wantReach(a, web, hostAddr)
}

func TestFlushOpensNothing(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	open, ruled := l.acquire(m, "open", true), l.acquire(m, "ruled", true)
	must(t, m.SetPolicy(t.Context(), "ruled", Policy{Rules: &types.EgressRules{Deny: []string{outsideAddr}}}))
	web, host := l.serveIn(l.outside, outsideAddr+":0"), port(hostAddr, l.serveIn(l.host, "0.0.0.0:0"))
	nft(t, "flush ruleset\n")
	l.wantNoReach(ruled, web)
	l.wantNoReach(open, host)
	m.guard()
	l.wantRefused(ruled, web)
	nft(t, "table inet other { chain c { type filter hook prerouting priority raw; meta mark != 0 drop; }; }\n") // no mark remains
	l.wantReach(open, web, hostAddr)
	m.Close()
	if tables := nft(t, "list tables\n"); strings.Contains(tables, interlockPrefix) {
		t.Errorf("the interlock outlasts its manager:\n%s", tables)
	}
}

// The kernel deletes the interlock when the daemon is killed. A kernel before 5.12 rejects its flag as any kernel does an unknown one.
func TestRulesHoldWithoutInterlock(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "open", true)
	web, host := l.serveIn(l.outside, outsideAddr+":0"), port(hostAddr, l.serveIn(l.host, "0.0.0.0:0"))
	must(t, m.fw.interlock.owner.CloseLasting())
	m.fw.interlock.owner = nil
	if err := m.fw.engageInterlock(1 << 30); !m.fw.interlock.unsupported {
		t.Errorf("an unknown flag: error %v", err)
	}
	m.guard()
	if m.fw.interlock.owner != nil {
		t.Error("the interlock was tried again")
	}
	l.wantReach(a, web, hostAddr)
	l.wantNoReach(a, host)
}

// hold keeps a namespace alive as the processes of a guest do.
func (l *lab) hold(a Attachment) Attachment {
	l.tb.Helper()
	ns, err := netns.GetFromPath(a.NetNS)
	must(l.tb, err)
	l.tb.Cleanup(func() { _ = ns.Close() })
	a.NetNS = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(ns))
	return a
}

func TestRecovery(t *testing.T) {
	l := newLab(t)
	ctx := t.Context()
	web := l.serveIn(l.outside, outsideAddr+":0")
	first := l.manager()
	lives := l.hold(l.acquire(first, "lives", true))
	closed := l.hold(l.acquire(first, "closed", false))
	unknown := l.hold(l.acquire(first, "unknown", true))
	died := l.acquire(first, "died", true)
	first.Close() // the state that a killed process leaves
	polltest.Until(t, "the dead guest's link is gone", func() bool { return !hasLink(died.Link) })
	l.wantReach(lives, web, hostAddr) // it works without a manager

	second := l.manager()
	must(t, second.Adopt(ctx, lives, Policy{AllowInternet: true}))
	must(t, second.Adopt(ctx, closed, Policy{}))
	if err := second.Adopt(ctx, died, Policy{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("adopt a deleted network: %v, want %v", err, errdefs.ErrNotFound)
	}
	if err := second.Adopt(ctx, lives, Policy{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("adopt twice: %v, want %v", err, errdefs.ErrConflict)
	}
	must(t, second.Sweep(ctx))
	if hasLink(unknown.Link) {
		t.Errorf("link %s of an unknown sandbox is still there", unknown.Link)
	}
	l.wantReach(lives, web, hostAddr)
	l.wantRefused(closed, web)
	must(t, second.SetPolicy(ctx, "closed", Policy{AllowInternet: true}))
	l.wantReach(closed, web, hostAddr)
	fresh := l.acquire(second, "fresh", true)
	if fresh.GuestAddr == lives.GuestAddr || fresh.GuestAddr == closed.GuestAddr {
		t.Errorf("address %s was handed out twice", fresh.GuestAddr)
	}
	// A released network is deleted even if something still references it.
	must(t, second.Release(ctx, "lives"))
	polltest.Until(t, "the link of a released, held network is removed", func() bool {
		second.reap()
		return !hasLink(lives.Link)
	})
}

func TestAdoptRejectsInvalidAttachment(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "sandboxa", true)
	for name, change := range map[string]func(*Attachment){
		"foreign range":  func(a *Attachment) { a.GuestAddr = netip.MustParseAddr("10.1.0.3") },
		"not a guest":    func(a *Attachment) { a.GuestAddr = a.Gateway },
		"no address":     func(a *Attachment) { a.GuestAddr = netip.Addr{} },
		"another's link": func(a *Attachment) { a.Link = "eth0" },
	} {
		bad := a
		change(&bad)
		if err := m.Adopt(t.Context(), bad, Policy{}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%s: %v, want %v", name, err, errdefs.ErrInvalid)
		}
	}
}

func TestPurgeLeavesOthersAlone(t *testing.T) {
	l := newLab(t)
	ctx := t.Context()
	mine := l.manager()
	other := l.manager(func(c *Config) { c.Name, c.Range = "t1e2s4", netip.MustParsePrefix("10.198.0.0/16") })
	web := l.serveIn(l.outside, outsideAddr+":0")
	a, b := l.acquire(mine, "sandboxa", true), l.acquire(other, "sandboxb", true)
	l.wantNoReach(a, l.serveGuest(b)) // guests of two nodes on one host
	nft(t, "table inet bystander { set s { type ipv4_addr\n}\n}\n")
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "clothes0"}, PeerName: "clothes1"}))

	must(t, mine.Purge(ctx))
	must(t, mine.Purge(ctx))
	never := l.manager(func(c *Config) { c.Name, c.Range = "t1e2s5", netip.MustParsePrefix("10.198.0.0/16") })
	must(t, never.Purge(ctx)) // it was never set up, so the range belongs to the other node
	guards, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Type: syscall.RTN_UNREACHABLE}, netlink.RT_FILTER_TYPE)
	if err != nil || !slices.ContainsFunc(guards, func(r netlink.Route) bool { return r.Dst != nil && r.Dst.String() == "10.198.0.0/16" }) {
		t.Errorf("guard routes %v, %v; want that of the other node", guards, err)
	}
	if hasLink(a.Link) {
		t.Errorf("link %s is still there", a.Link)
	}
	l.wantReach(b, web, hostAddr)
	for _, link := range []string{b.Link, "clothes0", "up0"} {
		if !hasLink(link) {
			t.Errorf("Purge deleted the foreign link %s", link)
		}
	}
	tables := nft(t, "list tables\n")
	for table, want := range map[string]bool{"bystander": true, "cloister_t1e2s4": true, "cloister_" + labName: false} {
		if strings.Contains(tables, table) != want {
			t.Errorf("table %s exists: %v, want %v; tables: %s", table, !want, want, tables)
		}
	}
	routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
	must(t, err)
	for _, r := range routes {
		if r.Dst != nil && r.Dst.String() == labRange {
			t.Errorf("route %v is still there", r)
		}
	}
}

func TestOverlap(t *testing.T) {
	l := newLab(t)
	first := l.manager()
	l.acquire(first, "sandboxa", true)
	second := l.manager(func(c *Config) { c.Name, c.Range = "t1e2s4", netip.MustParsePrefix("10.199.128.0/20") })
	if _, err := second.Acquire(t.Context(), "sandboxb", Policy{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("second node in the first one's range: %v, want %v", err, errdefs.ErrConflict)
	}
	for name, want := range map[string]int{labName: 0, "t1e2s4": 1, "": 1} {
		got, err := Conflicts(ForGuests, first.plan.prefix, name)
		must(t, err)
		if len(got) != want {
			t.Errorf("conflicts seen by node %q: %+v, want %d", name, got, want)
		}
	}
	must(t, netlink.RouteAdd(&netlink.Route{Dst: ipNet(netip.MustParseAddr("10.200.0.0"), 15), Gw: net.ParseIP(outsideAddr)}))
	for prefix, kind := range map[string]string{"10.201.0.0/16": "route", "198.51.0.0/16": "interface"} {
		got, err := Conflicts(ForGuests, netip.MustParsePrefix(prefix), "")
		must(t, err)
		if len(got) != 1 || got[0].Kind != kind || !strings.Contains(got[0].Remedy, "10.64.0.0/16") {
			t.Errorf("conflicts of %s: %+v, want one of kind %s that advises 10.64.0.0/16", prefix, got, kind)
		}
	}
}

func TestOverlayInsideBroaderRoute(t *testing.T) {
	newLab(t)
	for _, tc := range []struct {
		route       string
		table, want int
	}{{"10.0.0.0/8", 0, 0}, {"10.0.0.0/8", 52, 1}, {"10.176.0.0/12", 0, 1}, {"10.186.0.0/20", 0, 1}} {
		p := netip.MustParsePrefix(tc.route)
		route := &netlink.Route{Dst: ipNet(p.Addr(), p.Bits()), Gw: net.ParseIP(outsideAddr), Table: tc.table}
		must(t, netlink.RouteAdd(route))
		got, err := Conflicts(ForOverlay, netip.MustParsePrefix("10.176.0.0/12"), "")
		must(t, errors.Join(err, netlink.RouteDel(route)))
		if got = slices.DeleteFunc(got, func(c Conflict) bool { return c.Kind != "route" }); len(got) != tc.want {
			t.Errorf("%+v: got the conflicts %+v", tc, got)
		}
	}
}

func TestRangeCanChange(t *testing.T) {
	l := newLab(t)
	first := l.manager()
	must(t, first.Sweep(t.Context()))
	first.Close()
	second := l.manager(func(c *Config) { c.Range = netip.MustParsePrefix("10.198.0.0/16") })
	must(t, second.Sweep(t.Context()))
	routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
	must(t, err)
	for _, r := range routes {
		if r.Dst != nil && r.Dst.String() == labRange {
			t.Errorf("the earlier range's route %v is still there", r)
		}
	}
}

// A refill would take the CPU from the sandbox that is starting.
func TestRefillWaitsWhileHalfIsLeft(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.PoolSize = 2 })
	must(t, m.prepare(t.Context()))
	m.fill(t.Context())
	if l.acquire(m, "sandboxa", true); len(m.wake) != 0 {
		t.Error("a half-full pool is refilled immediately")
	}
	if l.acquire(m, "sandboxb", true); len(m.wake) == 0 {
		t.Error("an empty pool waits for the next tick")
	}
}
