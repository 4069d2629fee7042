package guestnet

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func (l *lab) aliased(m *Manager, address, network string) Attachment {
	l.tb.Helper()
	a, err := m.Acquire(l.tb.Context(), types.SandboxID(address), Policy{Member: member(address, network), Aliased: true})
	must(l.tb, err)
	return a
}

func TestAliases(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	a, b, other := l.aliased(m, "10.176.1.2", "x"), l.aliased(m, "10.176.1.3", "x"), l.aliased(m, "10.176.1.4", "y")
	earlier := l.joined(m, "earlier", "10.176.1.5", "x")
	var at netip.AddrPort
	must(t, l.enter(b, func() (err error) { at, err = l.serve("10.176.1.3:0"); return err }))
	l.wantReach(a, at, "10.176.1.2")
	l.wantReach(earlier, at, "10.176.1.5")
	l.wantReach(a, port("10.176.1.5", l.serveGuest(earlier)), "10.176.1.2")
	l.wantNoReach(other, at)
	l.wantRefused(a, l.serveIn(l.outside, outsideAddr+":0"))
	if _, err := dial(port(b.GuestAddr.String(), at), successTimeout); err != nil {
		t.Errorf("from the host: %v", err)
	}
	if err := l.enter(a, func() error { return sendDatagram("10.176.1.2", "10.176.1.3:9", successTimeout) }); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("datagram to a closed port: %v", err)
	}
	if !strings.Contains(nft(t, "list ruleset"), "to_alias") {
		t.Error("nft does not list the rules")
	}

	var inbox net.PacketConn
	must(t, l.enter(b, func() (err error) { inbox, err = net.ListenPacket("udp4", ":9"); return err }))
	defer func() { _ = inbox.Close() }()
	_ = l.enter(other, func() error {
		addAddr(t, guestLink, "10.176.1.2/32")
		return sendDatagram("10.176.1.2", "10.176.1.3:9", 0)
	})
	must(t, inbox.SetDeadline(time.Now().Add(failureTimeout)))
	if _, from, err := inbox.ReadFrom(make([]byte, 1)); !isTimeout(err) {
		t.Errorf("another network's guest has sent as %v: %v", from, err)
	}
}

// sendDatagram sends a fragmented datagram, and waits for a response.
func sendDatagram(from, to string, wait time.Duration) error {
	c, err := (&net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(from)}}).Dial("udp4", to)
	if err != nil {
		return err
	}
	_, sent := c.Write(make([]byte, 4000))
	_ = c.SetReadDeadline(time.Now().Add(wait))
	_, err = c.Read(make([]byte, 1))
	return errors.Join(sent, err, c.Close())
}

func TestNoAliasWithoutOverlay(t *testing.T) {
	l := newLab(t)
	a := l.aliased(l.manager(), "10.176.1.2", "x")
	if _, err := dial(l.serveGuest(a), successTimeout); err != nil || a.Aliased {
		t.Errorf("aliased: %v; from the host: %v", a.Aliased, err)
	}
}
