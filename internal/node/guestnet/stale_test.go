package guestnet

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
)

// TestReleaseResetsPeers checks that the peers of a released member get a reset without sending, as its client and as its server.
func TestReleaseResetsPeers(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	runResets(t, m)
	app, db, other := l.joined(m, "app", "10.176.1.2", "x"), l.joined(m, "db", "10.176.1.3", "x"), l.joined(m, "other", "10.176.1.4", "x")
	client, _ := l.connectGuests(app, db, "10.176.1.3")
	_, server := l.connectGuests(db, app, "10.176.1.2")
	unrelated, unrelatedServer := l.connectGuests(app, other, "10.176.1.4")

	must(t, m.Release(t.Context(), "db"))
	wantResets(t, client, server)
	wantOpen(t, unrelated, unrelatedServer)
}

// TestSweepResetsPeers checks the same for a member that has died while no Manager ran. Its tracking entries must go too: they would
// lead the packets of peers on other nodes to its old link, after it has recovered on a new one.
func TestSweepResetsPeers(t *testing.T) {
	l := newLab(t)
	first := l.overlay()
	app, db, other := l.joined(first, "app", "10.176.1.2", "x"), l.joined(first, "db", "10.176.1.3", "x"), l.joined(first, "other", "10.176.1.4", "x")
	client, _ := l.connectGuests(app, db, "10.176.1.3")
	_, server := l.connectGuests(db, app, "10.176.1.2")
	unrelated, unrelatedServer := l.connectGuests(app, other, "10.176.1.4")
	first.Close()
	must(t, netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: db.Link}}))

	m := l.overlay()
	must(t, m.Adopt(t.Context(), app, Policy{Member: member("10.176.1.2", "x"), Aliased: app.Aliased}))
	must(t, m.Adopt(t.Context(), other, Policy{Member: member("10.176.1.4", "x"), Aliased: other.Aliased}))
	must(t, m.Sweep(t.Context()))
	runResets(t, m)
	wantResets(t, client, server)
	wantOpen(t, unrelated, unrelatedServer)
	entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
	must(t, err)
	for _, e := range entries {
		if dead := db.GuestAddr.AsSlice(); e.Forward.SrcIP.Equal(dead) || e.Reverse.SrcIP.Equal(dead) {
			t.Errorf("a connection of the dead member is still tracked: %v", e)
		}
	}
}

// runResets runs resetStale until the test ends.
func runResets(t *testing.T, m *Manager) {
	t.Helper()
	var running sync.WaitGroup
	running.Go(func() { m.resetStale(t.Context()) })
	t.Cleanup(running.Wait)
}

func wantResets(t *testing.T, client, server net.Conn) {
	t.Helper()
	for role, c := range map[string]net.Conn{"client": client, "server": server} {
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the %s of a member that is gone reads: %v; want a reset", role, err)
		}
	}
}

func wantOpen(t *testing.T, client, server net.Conn) {
	t.Helper()
	_, err := server.Write([]byte{1})
	must(t, err)
	if _, err := client.Read(make([]byte, 1)); err != nil {
		t.Errorf("a connection to another member: %v", err)
	}
}

// connectGuests returns both ends of a new connection between two members.
func (l *lab) connectGuests(from, to Attachment, address string) (client, server net.Conn) {
	l.tb.Helper()
	var ln net.Listener
	must(l.tb, l.enter(to, func() (err error) {
		ln, err = new(net.ListenConfig).Listen(l.tb.Context(), "tcp4", ":0")
		return err
	}))
	defer func() { _ = ln.Close() }()
	must(l.tb, l.enter(from, func() (err error) {
		d := net.Dialer{Timeout: successTimeout, KeepAlive: -1}
		client, err = d.DialContext(l.tb.Context(), "tcp4", port(address, netip.MustParseAddrPort(ln.Addr().String())).String())
		return err
	}))
	server, err := ln.Accept()
	must(l.tb, err)
	for _, c := range []net.Conn{client, server} {
		must(l.tb, c.SetDeadline(time.Now().Add(successTimeout)))
		l.tb.Cleanup(func() { _ = c.Close() })
	}
	return client, server
}

// TestLastUse checks that a request counts as use of the server, and its response not as use of the client.
func TestLastUse(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	app, db := l.joined(m, "app", "10.176.1.2", "x"), l.joined(m, "db", "10.176.1.3", "x")
	before := time.Now().Add(-time.Second) // the kernel counts in ticks
	l.connectGuests(app, db, "10.176.1.3")
	used, err := m.LastUse()
	if err != nil || len(used) != 1 || used[db.GuestAddr].Before(before) || used[db.GuestAddr].After(time.Now()) {
		t.Errorf("last use: %v, %v; want only %s, just now", used, err, db.GuestAddr)
	}
}

// TestPausedMember checks that only its own network can wake a paused member, and that clients wait until it has started.
func TestPausedMember(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	app, stranger := l.joined(m, "app", "10.176.1.2", "x"), l.joined(m, "stranger", "10.176.1.4", "y")
	at := netip.MustParseAddrPort("10.176.1.3:5432")
	must(t, m.SetPausedMembers(map[netip.Addr]string{at.Addr(): ":x"}))
	wanted := func(want ...netip.Addr) {
		t.Helper()
		if got, err := m.TakeWanted(); err != nil || !slices.Equal(got, want) {
			t.Errorf("wanted: %v, %v; want %v", got, err, want)
		}
	}
	l.wantNoReach(stranger, at)
	wanted()
	l.wantNoReach(app, at)
	wanted(at.Addr())
	wanted()

	policy := Policy{Member: member(at.Addr().String(), "x"), Starting: true}
	db, err := m.Acquire(t.Context(), "db", policy)
	must(t, err)
	l.wantNoReach(app, at) // a timeout, not a refusal
	wanted()
	l.wantReach(db, port("10.176.1.2", l.serveGuest(app)), "10.176.1.3")
	policy.Starting = false
	must(t, m.SetPolicy(t.Context(), "db", policy))
	l.wantReach(app, port("10.176.1.3", l.serveGuest(db)), "10.176.1.2")
}

func FuzzParseFrame(f *testing.F) {
	frame := make([]byte, frameBytes)
	frame[14], frame[23] = 0x45, syscall.IPPROTO_TCP
	f.Add(frame)
	f.Fuzz(func(t *testing.T, frame []byte) {
		if connection, segment := parseFrame(frame); (connection != flow{}) != (segment != nil) {
			t.Errorf("connection %v with the header %x", connection, segment)
		} else if segment != nil {
			_, _ = segment.Flags(), segment.AckNumber() // must be within the frame
		}
	})
}
