package links

import (
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/config"
)

// network is the configuration of a namespace. Each kind of object is queried only once, because a query takes as long as opening a socket.
type network struct {
	nl        *netlink.Handle
	links     []netlink.Link
	addresses map[int][]netlink.Addr // by link index, like the maps below
	neighbors map[int][]sentryapi.Neighbor
	routes    map[int][]sentryapi.Route
}

func readNetwork(nl *netlink.Handle) (*network, error) {
	n := &network{nl: nl, addresses: map[int][]netlink.Addr{}, neighbors: map[int][]sentryapi.Neighbor{}, routes: map[int][]sentryapi.Route{}}
	var err error
	if n.links, err = nl.LinkList(); err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	addresses, err := nl.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addresses {
		n.addresses[a.LinkIndex] = append(n.addresses[a.LinkIndex], a)
	}
	neighbours, err := nl.NeighList(0, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list neighbors: %w", err)
	}
	for _, o := range neighbours {
		if o.State == netlink.NUD_PERMANENT { // the sentry discovers the others itself
			n.neighbors[o.LinkIndex] = append(n.neighbors[o.LinkIndex], sentryapi.Neighbor{IP: o.IP, HardwareAddr: o.HardwareAddr})
		}
	}
	routes, err := nl.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		n.routes[r.LinkIndex] = append(n.routes[r.LinkIndex], sentryapi.Route{Destination: *r.Dst, Gateway: r.Gw, MTU: uint32(r.MTU)}) //nolint:gosec // an MTU
	}
	return n, nil
}

// loopback describes a loopback link, which the sentry creates itself. Its routes are derived from its addresses, because the kernel has
// them in the local table.
func (n *network) loopback(a *netlink.LinkAttrs, conf *config.Config) sentryapi.LoopbackLink {
	l := sentryapi.LoopbackLink{Name: a.Name, Addresses: n.prefixes(a.Index), GVisorGRO: conf.GVisorGRO, Multicast: a.Flags&net.FlagMulticast != 0}
	for _, addr := range n.addresses[a.Index] {
		to := *addr.IPNet
		to.IP = to.IP.Mask(to.Mask)
		l.Routes = append(l.Routes, sentryapi.Route{Destination: to})
	}
	l.Routes = append(l.Routes, n.routes[a.Index]...)
	return l
}

// describe describes a link whose packets the sentry reads and writes.
func (n *network) describe(a *netlink.LinkAttrs, conf *config.Config) sentryapi.FDBasedLink {
	return sentryapi.FDBasedLink{
		Name: a.Name, MTU: a.MTU, LinkAddress: a.HardwareAddr, Multicast: a.Flags&net.FlagMulticast != 0,
		Addresses: n.prefixes(a.Index), Routes: n.routes[a.Index], Neighbors: n.neighbors[a.Index],
		TXChecksumOffload: conf.TXChecksumOffload, RXChecksumOffload: conf.RXChecksumOffload, GVisorGRO: conf.GVisorGRO,
		NumChannels: conf.NumNetworkChannels, ProcessorsPerChannel: conf.NetworkProcessorsPerChannel,
		QDisc: conf.QDisc, TBFRate: conf.TBFRate, TBFBurst: uint32(conf.TBFBurst), //nolint:gosec // as gVisor does
	}
}

func (n *network) prefixes(link int) (all []sentryapi.IPWithPrefix) {
	for _, a := range n.addresses[link] {
		bits, _ := a.Mask.Size()
		all = append(all, sentryapi.IPWithPrefix{Address: a.IP, PrefixLen: bits})
	}
	return all
}
