package guestnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestMain(m *testing.M) {
	if os.Getenv(stormEnv) != "" { //nolint:forbidigo // tells the child process to run storm
		storm()
	}
	goleak.VerifyTestMain(m)
}

func TestReachability(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	web := l.serveIn(l.outside, outsideAddr+":0")
	inA, inB := l.serveGuest(a), l.serveGuest(b)

	for _, tc := range []struct {
		guest Attachment
		at    netip.AddrPort
	}{{a, inA}, {b, inB}} {
		seen, err := dial(tc.at, successTimeout)
		if err != nil || seen != tc.guest.Gateway {
			t.Errorf("host to guest %s: seen as %s, %v, want its gateway %s", tc.at, seen, err, tc.guest.Gateway)
		}
	}
	l.wantReach(a, web, hostAddr)
	l.wantReach(b, web, hostAddr)
	l.wantNoReach(a, inB)
	l.wantNoReach(b, inA)
	// Unassigned addresses in the range fail immediately.
	if _, err := dial(port("10.199.77.77", web), successTimeout); !errors.Is(err, syscall.EHOSTUNREACH) {
		t.Errorf("host to an address without a sandbox: %v, want %v", err, syscall.EHOSTUNREACH)
	}
	l.wantNoReach(a, port("10.199.77.77", web))
	// The outside cannot open connections to guests, even though it has a route.
	l.in(l.outside, func() error {
		if _, err := dial(inA, failureTimeout); err == nil {
			t.Errorf("the outside reaches guest %s", inA)
		}
		return nil
	})
}

func TestHostIsUnreachable(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	everywhere := l.serveIn(l.host, "0.0.0.0:0")
	for _, addr := range []string{hostAddr, a.Gateway.String(), b.Gateway.String()} {
		if _, err := dial(port(addr, everywhere), successTimeout); err != nil {
			t.Errorf("host to itself at %s: %v", addr, err)
		}
		l.wantNoReach(a, port(addr, everywhere))
	}
	// Metadata services have such addresses. The host reaches this one, and a guest does not.
	meta := l.serveIn(l.outside, linkLocal+":0")
	if _, err := dial(meta, successTimeout); err != nil {
		t.Errorf("host to %s: %v", meta, err)
	}
	l.wantNoReach(a, meta)
}

// TestPublishedPorts checks that guests cannot reach a host port that DNAT forwards elsewhere, as container engines do.
func TestPublishedPorts(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "sandboxa", true)
	web := l.serveIn(l.outside, outsideAddr+":0")
	nft(t, fmt.Sprintf(`table ip others { chain pre { type nat hook prerouting priority -100;
		ip daddr %s tcp dport 8888 dnat to %s
}
}
`, hostAddr, web))
	published := netip.AddrPortFrom(netip.MustParseAddr(hostAddr), 8888)
	l.wantNoReach(a, published)
	must(t, m.fw.remove())
	l.wantReach(a, published, a.GuestAddr.String()) // the control: without our rules it is reachable
}

// TestMetadataIsDenied checks that the rules deny the cloud metadata services.
func TestMetadataIsDenied(t *testing.T) {
	for _, service := range []string{"169.254.169.254", "169.254.170.2", "192.0.0.192", "100.100.100.200", "168.63.129.16"} {
		if !slices.ContainsFunc(types.BlockedPrefixes(), func(p netip.Prefix) bool { return p.Contains(netip.MustParseAddr(service)) }) {
			t.Errorf("%s is not denied", service)
		}
	}
}

func TestDenied(t *testing.T) {
	l := newLab(t)
	meta := l.serveIn(l.outside, linkLocal+":53")
	web := l.serveIn(l.outside, outsideAddr+":0")
	m := l.manager(func(c *Config) {
		c.Denied = []netip.Prefix{netip.PrefixFrom(netip.MustParseAddr(outsideAddr), 30)}
		c.Resolvers = []netip.Addr{meta.Addr()}
	})
	a := l.acquire(m, "sandboxa", true)
	l.wantNoReach(a, web)
	l.wantReach(a, meta, hostAddr) // a configured DNS server is reachable, but only on its port
	l.wantNoReach(a, netip.AddrPortFrom(meta.Addr(), web.Port()))
}

// TestDenyPrivateRanges denies all private ranges, including the node's own. The host must still reach its guests.
func TestDenyPrivateRanges(t *testing.T) {
	l := newLab(t)
	web := l.serveIn(l.outside, outsideAddr+":0")
	m := l.manager(func(c *Config) {
		c.Denied = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("198.51.0.0/16")}
	})
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	inside := l.serveGuest(b)
	if _, err := dial(inside, successTimeout); err != nil {
		t.Errorf("host to guest: %v", err)
	}
	l.wantNoReach(a, web)
	l.wantNoReach(a, inside)
}

func TestForgedSource(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	var lc net.ListenConfig
	var server net.PacketConn
	l.in(l.outside, func() (err error) {
		server, err = lc.ListenPacket(t.Context(), "udp4", outsideAddr+":0")
		return err
	})
	t.Cleanup(func() { _ = server.Close() })
	send := func(from, text string) {
		t.Helper()
		must(t, l.enter(a, func() error {
			if from != a.GuestAddr.String() {
				addAddr(t, guestLink, from+"/32")
			}
			d := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(from), 0))}
			c, err := d.DialContext(context.Background(), "udp4", server.LocalAddr().String())
			if err != nil {
				return err
			}
			defer func() { _ = c.Close() }()
			_, err = c.Write([]byte(text))
			return err
		}))
	}
	send(b.GuestAddr.String(), "as another guest")
	send("203.0.113.9", "as a stranger")
	send(hostAddr+"", "as the machine")
	send(a.GuestAddr.String(), "as itself")
	must(t, server.SetReadDeadline(time.Now().Add(5*time.Second)))
	var buf [64]byte
	n, _, err := server.ReadFrom(buf[:])
	if err != nil || string(buf[:n]) != "as itself" {
		t.Errorf("first packet that arrives: %q, %v, want the one with the guest's own address", buf[:n], err)
	}
}

func TestPolicyChangesImmediately(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	ctx := t.Context()
	a := l.acquire(m, "sandboxa", false)
	web, inside := l.serveIn(l.outside, outsideAddr+":0"), l.serveGuest(a)
	l.wantRefused(a, web)
	must(t, m.SetPolicy(ctx, "sandboxa", Policy{AllowInternet: true}))
	l.wantReach(a, web, hostAddr)
	var open net.Conn
	must(t, l.enter(a, func() (err error) {
		open, _, err = connect(web, successTimeout)
		return err
	}))
	defer func() { _ = open.Close() }()
	must(t, m.SetPolicy(ctx, "sandboxa", Policy{}))
	l.wantRefused(a, web)
	if _, err := dial(inside, successTimeout); err != nil {
		t.Errorf("host to a guest without internet: %v", err)
	}
	_, err := open.Write([]byte("x"))
	must(t, err)
	if _, err := open.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("an open connection after the permission was revoked: %v, want a reset", err)
	}
	if err := m.SetPolicy(ctx, "nobody", Policy{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("SetPolicy of an unknown sandbox: %v, want %v", err, errdefs.ErrNotFound)
	}
}

func TestNamespace(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	a := l.acquire(m, "sandboxa", true)
	must(t, l.enter(a, func() error {
		link, err := netlink.LinkByName(guestLink)
		must(t, err)
		if link.Attrs().MTU != uplinkMTU {
			t.Errorf("MTU %d, want that of the uplink, %d", link.Attrs().MTU, uplinkMTU)
		}
		addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
		must(t, err)
		if len(addrs) != 1 || addrs[0].IPNet.String() != a.GuestAddr.String()+"/31" {
			t.Errorf("addresses %v, want %s/31 alone", addrs, a.GuestAddr)
		}
		neighbours, err := netlink.NeighList(link.Attrs().Index, netlink.FAMILY_V4)
		must(t, err)
		if len(neighbours) != 1 || neighbours[0].State != netlink.NUD_PERMANENT || !neighbours[0].IP.Equal(a.Gateway.AsSlice()) {
			t.Errorf("neighbours %v, want the gateway, permanently", neighbours)
		}
		return nil
	}))
	link, err := netlink.LinkByName(a.Link)
	must(t, err)
	if v6, err := netlink.AddrList(link, netlink.FAMILY_V6); err != nil || len(v6) != 0 {
		t.Errorf("IPv6 addresses of %s: %v, %v, want none", a.Link, v6, err)
	}
}

func TestForwardingIsEnabled(t *testing.T) {
	l := newLab(t)
	must(t, writeSetting(forwardSetting, "0"))
	m := l.manager()
	if got := readSetting(t, forwardSetting); got != "0" {
		t.Errorf("New sets %s to %s", forwardSetting, got)
	}
	must(t, m.Sweep(t.Context()))
	must(t, m.Purge(t.Context()))
	if got := readSetting(t, forwardSetting); got != "1" {
		t.Errorf("%s is %s after Sweep and Purge, want 1", forwardSetting, got)
	}
}

func readSetting(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile("/proc/sys/net/" + name)
	must(t, err)
	return strings.TrimSpace(string(data))
}

func TestConnectionLimit(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.MaxConnections = 4 })
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	web := l.serveIn(l.outside, outsideAddr+":0")
	l.wantConnectionLimit(a, web, 4)
	l.wantReach(b, web, hostAddr) // each guest has its own limit
}

// TestCombinedConnectionLimit has guests reach their combined limit. The host's own connections must still work.
func TestCombinedConnectionLimit(t *testing.T) {
	l := newLab(t)
	m := l.manager(func(c *Config) { c.MaxConnections, c.MaxAllConnections = 4, 6 })
	a, b := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", true)
	web := l.serveIn(l.outside, outsideAddr+":0")
	l.wantConnectionLimit(a, web, 4)
	l.wantConnectionLimit(b, web, 2)
	c, _, err := connect(web, successTimeout)
	must(t, err)
	must(t, c.Close())
}

func TestConnBuckets(t *testing.T) {
	for connections, want := range map[int]connBuckets{6: {count: 1, size: 6}, 196608: {count: 384, size: 512}, 1 << 30: {count: maxBuckets, size: 1 << 16}} {
		got := newConnBuckets(connections)
		if got.seed = 0; got != want {
			t.Errorf("for %d: %+v, want %+v", connections, got, want)
		}
	}
}
