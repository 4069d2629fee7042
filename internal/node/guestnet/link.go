package guestnet

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const (
	// routeProtocol marks routes as ours. Numbers up to 191 are conventionally reserved.
	routeProtocol = 199
	defaultMTU    = 1500
)

// wire creates and deletes namespaces and links. It is stateless and safe for concurrent use.
type wire struct {
	plan plan
	host netns.NsHandle
	nl   *netlink.Handle // in host
	mtu  int             // 0 follows the uplink
}

// build creates the namespace and the link of an index, and returns the open namespace. unix.EEXIST means that a link with that index still
// exists. It cleans up after an error.
func (w *wire) build(index int) (netns.NsHandle, error) {
	ns := netns.None()
	err := onThread(func() error {
		created, err := netns.New()
		if err != nil {
			return fmt.Errorf("create network namespace: %w", err)
		}
		if err := w.configure(index, created); err != nil {
			_ = created.Close() // this deletes the namespace and both ends of the link
			return err
		}
		ns = created
		return nil
	})
	return ns, err
}

// configure configures a new namespace. It runs on a thread inside it, and moves the thread back to the host's namespace.
func (w *wire) configure(index int, ns netns.NsHandle) error {
	inside, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open netlink in the namespace: %w", err)
	}
	defer inside.Close()
	// Disable IPv6 on the link, but keep ::1 on the loopback interface.
	if err := writeSetting("ipv6/conf/default/disable_ipv6", "1"); err != nil {
		return err
	}
	if err := netns.Set(w.host); err != nil {
		return fmt.Errorf("return to the host's network namespace: %w", err)
	}
	mtu := w.uplinkMTU()
	err = w.nl.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{
			Name: w.plan.link(index), MTU: mtu, HardwareAddr: w.plan.mac(index, hostEnd),
		},
		PeerName: guestLink, PeerMTU: uint32(mtu), PeerHardwareAddr: w.plan.mac(index, guestEnd), //nolint:gosec // an MTU
		PeerNamespace: netlink.NsFd(ns),
	})
	if err != nil {
		return fmt.Errorf("create link %s: %w", w.plan.link(index), err)
	}
	if err := w.configureHost(index); err != nil {
		return err
	}
	if err := w.configureGuest(inside, index); err != nil {
		return err
	}
	awaitCarrier(w.nl, w.plan.link(index))
	awaitCarrier(inside, guestLink)
	return nil
}

// awaitCarrier waits up to a second for a link to be up. The end that was set up first gets its carrier slightly later than the other, and
// a packet dropped in between is retransmitted only after a second.
func awaitCarrier(nl *netlink.Handle, name string) {
	poll := time.NewTicker(200 * time.Microsecond)
	defer poll.Stop()
	limit := time.NewTimer(time.Second)
	defer limit.Stop()
	for {
		link, err := nl.LinkByName(name)
		if err != nil || link.Attrs().OperState == netlink.OperUp {
			return
		}
		select {
		case <-poll.C:
		case <-limit.C:
			return
		}
	}
}

// configureHost configures the host's end of the link.
func (w *wire) configureHost(index int) error {
	name := w.plan.link(index)
	link, err := w.nl.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find link %s: %w", name, err)
	}
	for _, s := range [][2]string{
		{"ipv6/conf/" + name + "/disable_ipv6", "1"},
		{"ipv4/conf/" + name + "/rp_filter", "1"},
		{"ipv4/conf/" + name + "/send_redirects", "0"},
	} {
		if err := writeSetting(s[0], s[1]); err != nil {
			return err
		}
	}
	if err := w.nl.AddrAdd(link, &netlink.Addr{IPNet: ipNet(w.plan.gateway(index), 31)}); err != nil {
		return fmt.Errorf("add address %s to %s: %w", w.plan.gateway(index), name, err)
	}
	if err := w.nl.LinkSetUp(link); err != nil {
		return fmt.Errorf("set link %s up: %w", name, err)
	}
	return permanentNeighbour(w.nl, link, w.plan.guest(index).AsSlice(), w.plan.mac(index, guestEnd))
}

// configureGuest configures the namespace's side.
func (w *wire) configureGuest(inside *netlink.Handle, index int) error {
	lo, err := inside.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find the loopback interface: %w", err)
	}
	link, err := inside.LinkByName(guestLink)
	if err != nil {
		return fmt.Errorf("find the guest's link: %w", err)
	}
	if err := inside.AddrAdd(link, &netlink.Addr{IPNet: ipNet(w.plan.guest(index), 31)}); err != nil {
		return fmt.Errorf("add guest address %s: %w", w.plan.guest(index), err)
	}
	if err := errors.Join(inside.LinkSetUp(lo), inside.LinkSetUp(link)); err != nil {
		return fmt.Errorf("set the namespace's links up: %w", err)
	}
	gateway := w.plan.gateway(index).AsSlice()
	if err := inside.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway}); err != nil {
		return fmt.Errorf("add default route via %s: %w", w.plan.gateway(index), err)
	}
	return permanentNeighbour(inside, link, gateway, w.plan.mac(index, hostEnd))
}

// permanentNeighbour adds a permanent neighbor entry. It saves the first packet an ARP request, and it is exempt from the kernel's default
// limit of 1,024 learned entries.
func permanentNeighbour(nl *netlink.Handle, link netlink.Link, ip net.IP, mac net.HardwareAddr) error {
	err := nl.NeighSet(&netlink.Neigh{
		LinkIndex: link.Attrs().Index, Family: unix.AF_INET, State: netlink.NUD_PERMANENT, IP: ip, HardwareAddr: mac,
	})
	if err != nil {
		return fmt.Errorf("add neighbour %s: %w", ip, err)
	}
	return nil
}

// uplinkMTU returns the MTU for guest links, which is that of the uplink. A larger one would depend on path MTU discovery, whose ICMP
// messages many networks drop.
func (w *wire) uplinkMTU() int {
	if w.mtu > 0 {
		return w.mtu
	}
	routes, err := w.nl.RouteGet(net.IPv4(1, 0, 0, 1)) // any external address; nothing is sent
	if err != nil || len(routes) == 0 {
		return defaultMTU
	}
	link, err := w.nl.LinkByIndex(routes[0].LinkIndex)
	if err != nil || link.Attrs().MTU < 576 || link.Attrs().Flags&net.FlagLoopback != 0 {
		return defaultMTU
	}
	return min(link.Attrs().MTU, 9000)
}

// find returns the interface index of a slot's link, or 0 if the link does not exist.
func (w *wire) find(index int) (int, error) {
	link, err := w.nl.LinkByName(w.plan.link(index))
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("find link %s: %w", w.plan.link(index), err)
	}
	return link.Attrs().Index, nil
}

// list maps the slot index of each of the node's links to its interface index.
func (w *wire) list() (map[int]int, error) {
	links, err := dump(w.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	out := make(map[int]int)
	for _, l := range links {
		if index, ok := w.plan.parseLink(l.Attrs().Name); ok && l.Type() == "veth" {
			out[index] = l.Attrs().Index
		}
	}
	return out, nil
}

// remove deletes a link by interface index, so that it never hits a new link with the same name.
func (w *wire) remove(number int) error {
	err := w.nl.LinkDel(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: number}})
	if err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete link %d: %w", number, err)
	}
	return nil
}

// guardRange adds an unreachable route for the range. Packets to unassigned addresses then fail immediately instead of going to the host's
// gateway.
func (w *wire) guardRange() error {
	err := w.nl.RouteReplace(w.rangeRoute())
	if err != nil {
		return fmt.Errorf("add unreachable route %s: %w", w.plan.prefix, err)
	}
	return nil
}

func (w *wire) unguardRange() error {
	err := w.nl.RouteDel(w.rangeRoute())
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("delete unreachable route %s: %w", w.plan.prefix, err)
	}
	if err := w.nl.RouteDel(w.filterRoute()); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("delete local route %s: %w", w.plan.guest(0), err)
	}
	return nil
}

func (w *wire) rangeRoute() *netlink.Route {
	return &netlink.Route{
		Dst: ipNet(w.plan.prefix.Addr(), w.plan.prefix.Bits()), Type: unix.RTN_UNREACHABLE, Protocol: routeProtocol,
	}
}
