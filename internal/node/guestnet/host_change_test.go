package guestnet

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestFormerResolver(t *testing.T) {
	l := newLab(t)
	current, former := l.serveIn(l.outside, outsideAddr+":53"), netip.MustParseAddrPort("198.51.100.9:53")
	m := l.manager(func(c *Config) { c.Resolvers = []netip.Addr{former.Addr()} })
	open, closed := l.acquire(m, "sandboxa", true), l.acquire(m, "sandboxb", false)
	must(t, m.SetResolvers([]netip.Addr{current.Addr()}))
	l.wantReach(open, former, hostAddr)
	l.wantRefused(closed, former)
	nft(t, "list ruleset")
}

// TestSegmentsFitTheUplink lowers the MTU of only the host's end, so that no ICMP message reports it.
func TestSegmentsFitTheUplink(t *testing.T) {
	const mtu = 1280
	l := newLab(t)
	a, web := l.acquire(l.manager(), "sandboxa", true), l.serveIn(l.outside, outsideAddr+":0")
	uplink, err := netlink.LinkByName("up0")
	must(t, err)
	must(t, netlink.LinkSetMTU(uplink, mtu))
	var conn *net.TCPConn
	must(t, l.enter(a, func() (err error) {
		conn, err = net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(web))
		return err
	}))
	defer func() { _ = conn.Close() }()
	raw, err := conn.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		if size, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG); err != nil || size > mtu-40 {
			t.Errorf("segments of %d bytes, %v; want them to fit an MTU of %d", size, err, mtu)
		}
	}))
}

// TestLimitIsNeverDroppedSilently also runs on a kernel without nft_connlimit, in test/networks.
func TestLimitIsNeverDroppedSilently(t *testing.T) {
	err := newLab(t).manager(func(c *Config) { c.MaxConnections = 7 }).Sweep(t.Context())
	if errors.Is(err, errdefs.ErrUnsupported) {
		t.Log(err)
	} else if rules := nft(t, "list ruleset"); !strings.Contains(rules, "ct count over 7") {
		t.Errorf("got %v and no limit:\n%s", err, rules)
	}
}

// TestHostAddressesWithoutFIB publishes a port with DNAT, which the chain "input" does not see.
func TestHostAddressesWithoutFIB(t *testing.T) {
	const later = "198.51.100.3"
	l := newLab(t)
	m := l.manager()
	m.fw.rules.noFIB = true
	a, web := l.acquire(m, "sandboxa", true), l.serveIn(l.outside, outsideAddr+":80")
	nft(t, "table ip others { chain pre { type nat hook prerouting priority -100; tcp dport 80 dnat to "+outsideAddr+"; }; }")
	l.wantNoReach(a, port(hostAddr, web))
	l.wantReach(a, port(later, web), hostAddr)
	addAddr(t, "up0", later+"/24")
	m.guard()
	l.wantNoReach(a, port(later, web))
	l.wantReach(a, web, hostAddr)
}
