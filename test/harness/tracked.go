package harness

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// DeadConnections returns the tracked connections of a range's guests whose link is gone. It omits entries that expire within ten minutes,
// which late packets can create. namespace is the path of the host's network namespace.
func DeadConnections(namespace string, guests netip.Prefix) (dead []string, err error) {
	ns, err := netns.GetFromPath(namespace)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", namespace, err)
	}
	defer func() { _ = ns.Close() }() // read-only
	nl, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	defer nl.Close()
	// A list that a change has interrupted is still useful, and the callers repeat the check.
	entries, _ := nl.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
	gateways, _ := nl.AddrList(nil, unix.AF_INET)
	linked := map[netip.Addr]bool{}
	for _, g := range gateways {
		a, _ := netip.AddrFromSlice(g.IP.To4())
		linked[a], linked[a.Next()] = true, true
	}
	isDead := func(t *netlink.IPTuple) bool {
		a, _ := netip.AddrFromSlice(t.SrcIP.To4())
		return guests.Contains(a) && !linked[a]
	}
	for _, e := range entries {
		if e.TimeOut > 600 && (isDead(&e.Forward) || isDead(&e.Reverse)) {
			dead = append(dead, e.String())
		}
	}
	return dead, nil
}

// Range returns the addresses of the host's guests, unless a test has passed another range.
func (m *Machine) Range() netip.Prefix {
	return netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/20", 140+int(m.Addr.As4()[3])))
}
