package guestnet

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	overlayRange = "10.176.0.0/16"
	ownResolver  = "10.176.1.1"
	upstreamDNS  = "198.51.100.1" // the external DNS server of the lab's guests
)

// joined creates a guest that is in a network.
func (l *lab) joined(m *Manager, id types.SandboxID, address, network string) Attachment {
	l.tb.Helper()
	a, err := m.Acquire(l.tb.Context(), id, Policy{Member: member(address, network)})
	must(l.tb, err)
	return a
}

func member(address, network string) types.NetworkMember {
	return types.NetworkMember{Address: netip.MustParseAddr(address), Network: network}
}

func (l *lab) overlay(change ...func(*Config)) *Manager {
	l.tb.Helper()
	m := l.manager(change...)
	must(l.tb, m.SetOverlay(Overlay{Range: netip.MustParsePrefix(overlayRange), Resolver: netip.MustParseAddr(ownResolver)}))
	return m
}

// TestNetworkOnOneNode checks that only the members of a network reach each other's overlay addresses.
func TestNetworkOnOneNode(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	a, b := l.joined(m, "a", "10.176.1.2", "x"), l.joined(m, "b", "10.176.1.3", "x")
	other, alone := l.joined(m, "c", "10.176.1.4", "y"), l.acquire(m, "d", true)
	at := l.serveGuest(b)
	inNetwork := port("10.176.1.3", at)
	l.wantReach(a, inNetwork, "10.176.1.2")
	l.wantReach(b, inNetwork, "10.176.1.3") // itself
	for name, from := range map[string]Attachment{"another network": other, "no network": alone} {
		t.Run(name, func(*testing.T) {
			l.wantNoReach(from, inNetwork)
			l.wantNoReach(from, at)
		})
	}
	l.wantNoReach(a, at) // by the link address, which only the host uses
	l.in(l.outside, func() error {
		if _, err := dial(inNetwork, failureTimeout); err == nil {
			t.Error("the outside reaches a member")
		}
		return nil
	})
	l.wantRefused(a, l.serveIn(l.outside, outsideAddr+":0")) // a network does not give internet access
	t.Run("left", func(*testing.T) {
		must(t, m.SetPolicy(t.Context(), "b", Policy{}))
		l.wantNoReach(a, inNetwork)
	})
	t.Run("moved to the other network", func(*testing.T) {
		must(t, m.SetPolicy(t.Context(), "b", Policy{Member: types.NetworkMember{Address: netip.MustParseAddr("10.176.1.3"), Network: "y"}}))
		l.wantReach(other, inNetwork, "10.176.1.4")
		l.wantNoReach(a, inNetwork)
	})
}

func withoutARP(tb testing.TB, name string) {
	tb.Helper()
	link, err := netlink.LinkByName(name)
	must(tb, err)
	must(tb, netlink.LinkSetARPOff(link))
}

// TestNetworkBetweenNodes routes members' packets through a stand-in for the tunnel, and accepts only packets from the same network.
func TestNetworkBetweenNodes(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	mac := m.plan.mac(1, hostEnd) // one for both ends, since a tunnel's packets have none
	must(t, netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: m.TunnelLink(), HardwareAddr: mac}, PeerName: "tunnel", PeerHardwareAddr: mac, PeerNamespace: netlink.NsFd(l.outside),
	}))
	withoutARP(t, m.TunnelLink())
	setUp(t, m.TunnelLink())
	addAddr(t, m.TunnelLink(), "10.176.255.1/16")
	l.in(l.outside, func() error {
		withoutARP(t, "tunnel")
		for _, a := range []string{"10.176.2.2/16", "10.176.2.3/16", "10.176.2.4/16"} {
			addAddr(t, "tunnel", a)
		}
		setUp(t, "tunnel")
		return nil
	})
	a := l.joined(m, "a", "10.176.1.2", "x")
	must(t, m.SetRemoteMembers(map[netip.Addr]string{netip.MustParseAddr("10.176.2.2"): ":x", netip.MustParseAddr("10.176.2.3"): ":y"}))
	there, here := l.serveIn(l.outside, "10.176.2.2:0"), port("10.176.1.2", l.serveGuest(a))
	l.wantReach(a, there, "10.176.1.2")
	l.wantNoReach(a, l.serveIn(l.outside, "10.176.2.3:0"))
	for from, want := range map[string]bool{"10.176.2.2": true, "10.176.2.3": false, "10.176.2.4": false} {
		limit := failureTimeout
		if want {
			limit = successTimeout
		}
		l.in(l.outside, func() error {
			c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: limit}).DialContext(t.Context(), "tcp4", here.String())
			if err == nil {
				_ = c.Close()
			}
			if (err == nil) != want {
				t.Errorf("from %s: %v; want accepted: %v", from, err, want)
			}
			return nil
		})
	}
	machine := l.serveIn(l.host, "0.0.0.0:0")
	l.in(l.outside, func() error {
		if _, err := dial(port("10.176.255.1", machine), failureTimeout); err == nil {
			t.Error("the host itself is reachable through the tunnel")
		}
		return nil
	})
	must(t, m.SetRemoteMembers(nil))
	l.wantNoReach(a, there)
}

// TestNetworkResolver checks that only members' DNS queries are redirected to the node.
func TestNetworkResolver(t *testing.T) {
	l := newLab(t)
	m := l.overlay(func(c *Config) { c.Resolvers = []netip.Addr{netip.MustParseAddr(upstreamDNS)} })
	must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: 1, Dst: ipNet(netip.MustParseAddr(ownResolver), 32), Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL, Scope: netlink.SCOPE_HOST}))
	own := l.serveIn(l.host, ownResolver+":53")
	asked := l.serveIn(l.outside, upstreamDNS+":53")
	member, alone := l.joined(m, "a", "10.176.1.2", "x"), l.acquire(m, "b", true)
	l.wantReach(member, asked, member.GuestAddr.String()) // the outside would see the host's address
	l.wantReach(alone, asked, hostAddr)
	l.wantNoReach(member, own)
	l.wantNoReach(alone, own)
}

// TestOverlayRestored checks that the overlay rules are restored after the table was deleted, and after a restart.
func TestOverlayRestored(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	a, b := l.joined(m, "a", "10.176.1.2", "x"), l.joined(m, "b", "10.176.1.3", "x")
	to := port("10.176.1.3", l.serveGuest(b))
	nft(t, "flush ruleset")
	must(t, m.fw.rebuild())
	l.wantReach(a, to, "10.176.1.2")

	next := l.overlay()
	for _, g := range []struct {
		a       Attachment
		address string
	}{{a, "10.176.1.2"}, {b, "10.176.1.3"}} {
		must(t, next.Adopt(t.Context(), g.a, Policy{Member: types.NetworkMember{Address: netip.MustParseAddr(g.address), Network: "x"}}))
	}
	must(t, next.Sweep(t.Context()))
	l.wantReach(a, to, "10.176.1.2")
	if err := next.SetOverlay(Overlay{Range: netip.MustParsePrefix("10.0.0.0/8")}); err == nil || !strings.Contains(err.Error(), "overlay-range") {
		t.Errorf("an overlay over the node's own range: %v", err)
	}
}

// TestAgentPortIsClosedInNetworks checks that members reach each other's guest agent only through a proxy.
func TestAgentPortIsClosedInNetworks(t *testing.T) {
	l := newLab(t)
	m := l.overlay()
	a, b := l.joined(m, "a", "10.176.1.2", "x"), l.joined(m, "b", "10.176.1.3", "x")
	l.wantReach(a, port("10.176.1.3", l.serveGuest(b)), "10.176.1.2")
	for _, privileged := range types.PrivilegedPorts() {
		var server netip.AddrPort
		must(t, l.enter(b, func() (err error) {
			server, err = l.serve(netip.AddrPortFrom(b.GuestAddr, privileged).String())
			return err
		}))
		l.wantNoReach(a, port("10.176.1.3", server))
	}
}
