package guestnet

import (
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// tracked counts the tracked connections of a guest.
func tracked(t *testing.T, guest netip.Addr) (n int) {
	t.Helper()
	entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
	must(t, err)
	for _, e := range entries {
		if e.Forward.SrcIP.Equal(guest.AsSlice()) || e.Reverse.SrcIP.Equal(guest.AsSlice()) {
			n++
		}
	}
	return n
}

func TestDeadGuestsLeaveNoTrackedConnections(t *testing.T) {
	for _, name := range []string{"released", "died unobserved"} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			limits := func(c *Config) { c.MaxConnections, c.MaxAllConnections = 4, 8 }
			m := l.manager(limits)
			dead, alive := l.acquire(m, "dead", true), l.acquire(m, "alive", true)
			web := l.serveIn(l.outside, outsideAddr+":0")
			l.wantConnectionLimit(dead, web, 4)
			l.wantConnectionLimit(alive, web, 4)
			if name == "released" {
				must(t, m.Release(t.Context(), "dead"))
				m.reap()
			} else {
				m.Close()
				must(t, netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: dead.Link}}))
				m = l.manager(limits)
				must(t, m.Adopt(t.Context(), alive, Policy{AllowInternet: true}))
				must(t, m.Sweep(t.Context()))
			}
			runResets(t, m)
			for deadline := time.Now().Add(successTimeout); tracked(t, dead.GuestAddr) > 0; <-time.After(10 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("%d connections are still tracked", tracked(t, dead.GuestAddr))
				}
			}
			if n := tracked(t, alive.GuestAddr); n != 4 {
				t.Errorf("another guest has %d tracked connections, want 4", n)
			}
			l.wantConnectionLimit(l.acquire(m, "next", true), web, 4)
		})
	}
}

func TestPurgeLeavesNoTrackedConnections(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.MaxConnections = 4 })
	a := l.acquire(m, "sandboxa", true)
	l.wantConnectionLimit(a, l.serveIn(l.outside, outsideAddr+":0"), 4)
	must(t, m.Purge(t.Context()))
	if n := tracked(t, a.GuestAddr); n > 0 {
		t.Errorf("%d connections are still tracked", n)
	}
}

// TestDropsAreCounted has one guest reach its own limit, and another the limit of all guests.
func TestDropsAreCounted(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.MaxConnections, c.MaxAllConnections = 4, 6 })
	web := l.serveIn(l.outside, outsideAddr+":0")
	for _, guest := range []struct {
		id    types.SandboxID
		limit int
	}{{"sandboxa", 4}, {"sandboxb", 2}} {
		l.wantConnectionLimit(l.acquire(m, guest.id, true), web, guest.limit)
		if drops, err := m.TakeDrops(); err != nil || len(drops) != 1 || drops[guest.id] == 0 {
			t.Errorf("%v, %v; want only the drops of %s", drops, err, guest.id)
		}
	}
}
