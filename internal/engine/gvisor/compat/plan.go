package compat

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/ethernet"
	"gvisor.dev/gvisor/pkg/tcpip/link/loopback"
	"gvisor.dev/gvisor/pkg/tcpip/link/packetsocket"
	"gvisor.dev/gvisor/pkg/tcpip/link/veth"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// plan describes how to rebuild one of a guest's networks. It omits the uplink, which the host provides.
type plan struct {
	Links  []planLink  `json:"links"`
	Routes []planRoute `json:"routes"`
	Tables [][]byte    `json:"tables"` // in the binary format of iptables
	// Tables6 are those of ip6tables. Sentries before 0.6 ignore them.
	Tables6 [][]byte `json:"tables6,omitempty"`
	// Address is the guest's address at the time of the checkpoint. Only the guest's own network has one.
	Address netip.Addr `json:"address,omitzero"`
}

type planLink struct {
	ID        tcpip.NICID    `json:"id"`
	Name      string         `json:"name"`
	Kind      string         `json:"kind"`
	Hardware  []byte         `json:"hardware"`
	Addresses []netip.Prefix `json:"addresses"`
	Down      bool           `json:"down"`
	Bridge    tcpip.NICID    `json:"bridge"` // the bridge that the link is a port of
	Pair      int            `json:"pair"`   // equal for both ends of a veth pair
	MTU       uint32         `json:"mtu"`    // 0 before 0.7
}

type planRoute struct {
	To  netip.Prefix `json:"to"`
	Via netip.Addr   `json:"via"`
	NIC tcpip.NICID  `json:"nic"`
}

// vethEnds contains the second ends of the veth pairs whose first end has been created.
type vethEnds map[int]*veth.Endpoint

// planOf records a network. pairs numbers the veth pairs across all networks.
func planOf(s *stack.Stack, pairs map[uintptr]int) plan {
	var p plan
	ours := map[tcpip.NICID]bool{}
	for id, nic := range s.NICInfo() {
		l := planLink{ID: id, Name: nic.Name, Hardware: []byte(nic.LinkAddress), Bridge: nic.Primary, Down: !nic.Flags.Up}
		switch end := innermost(s.GetLinkEndpointByName(nic.Name)).(type) {
		case *stack.BridgeEndpoint:
			l.Kind, l.MTU = "bridge", end.MTU()
			clear(*private.BridgeTable.Of(end))
		case *veth.Endpoint:
			l.Kind, l.MTU = "veth", end.MTU()
			shared := private.VethPair.Value(end).Pointer()
			if pairs[shared] == 0 {
				pairs[shared] = len(pairs) + 1
			}
			l.Pair = pairs[shared]
		default:
			if !nic.Flags.Loopback {
				continue
			}
			l.Kind = "loopback"
		}
		for i := range nic.ProtocolAddresses {
			a := &nic.ProtocolAddresses[i]
			addr, _ := netip.AddrFromSlice(a.AddressWithPrefix.Address.AsSlice())
			l.Addresses = append(l.Addresses, netip.PrefixFrom(addr, a.AddressWithPrefix.PrefixLen))
		}
		ours[id] = true
		p.Links = append(p.Links, l)
	}
	for _, r := range s.GetRouteTable() {
		id := r.Destination.ID()
		if to, ok := netip.AddrFromSlice(id.AsSlice()); ok && ours[r.NIC] {
			via, _ := netip.AddrFromSlice(r.Gateway.AsSlice())
			p.Routes = append(p.Routes, planRoute{To: netip.PrefixFrom(to, r.Destination.Prefix()), Via: via, NIC: r.NIC})
		}
	}
	p.Tables, p.Tables6 = changedTables(s, false), changedTables(s, true)
	return p
}

// innermost returns the link below gVisor's layers for Ethernet and packet sockets.
func innermost(l stack.LinkEndpoint) stack.LinkEndpoint {
	for {
		switch outer := l.(type) {
		case *packetsocket.Endpoint:
			l = *private.NestedLink.Of(&outer.Endpoint)
		case *ethernet.Endpoint:
			l = *private.NestedLink.Of(&outer.Endpoint)
		default:
			return l
		}
	}
}

// build recreates the network in a stack that has at most the uplink and the loopback.
func (p plan) build(s *stack.Stack, ends vethEnds) error {
	var all error
	there := s.NICInfo()
	next := s.NextNICID()
	for _, l := range p.Links {
		if _, ok := there[l.ID]; ok {
			continue
		}
		all = errors.Join(all, l.build(s, ends))
		for next <= l.ID {
			next = s.NextNICID()
		}
	}
	for _, l := range p.Links {
		if l.Bridge != 0 {
			all = errors.Join(all, failed("bridge "+l.Name, s.SetNICCoordinator(l.ID, l.Bridge)))
		}
	}
	for _, r := range p.Routes {
		if _, ok := there[r.NIC]; ok {
			continue
		}
		to := tcpip.AddressWithPrefix{Address: tcpip.AddrFromSlice(r.To.Addr().AsSlice()), PrefixLen: r.To.Bits()}
		s.AddRoute(tcpip.Route{Destination: to.Subnet(), Gateway: tcpip.AddrFromSlice(r.Via.AsSlice()), NIC: r.NIC})
	}
	for ipv6, tables := range map[bool][][]byte{false: p.Tables, true: p.Tables6} {
		for _, table := range tables {
			restoreTable(s, table, ipv6)
		}
	}
	return all
}

// build creates a link.
func (l planLink) build(s *stack.Stack, ends vethEnds) error {
	const defaultMTU = 1500 // gVisor's, for links that guests create
	mtu := cmp.Or(l.MTU, defaultMTU)
	var link stack.LinkEndpoint
	options := stack.NICOptions{Name: l.Name, Kind: l.Kind, Multicast: true}
	switch l.Kind {
	case "loopback":
		link, options = ethernet.NewWithNetworkMTU(loopback.New()), stack.NICOptions{Name: l.Name, DeliverLinkPackets: true}
	case "bridge":
		link = stack.NewBridgeEndpoint(mtu)
	case "veth":
		end, ok := ends[l.Pair]
		if !ok {
			end, ends[l.Pair] = veth.NewPair(mtu, veth.DefaultBacklogSize)
		}
		link = packetsocket.New(ethernet.NewWithNetworkMTU(end))
	}
	options.Disabled = l.Down
	err := failed("create "+l.Name, s.CreateNICWithOptions(l.ID, link, options))
	if err != nil {
		return err
	}
	if l.Kind != "loopback" {
		err = failed("address "+l.Name, s.SetNICAddress(l.ID, tcpip.LinkAddress(l.Hardware)))
	}
	for _, a := range l.Addresses {
		address := tcpip.ProtocolAddress{
			Protocol:          header.IPv4ProtocolNumber,
			AddressWithPrefix: tcpip.AddressWithPrefix{Address: tcpip.AddrFromSlice(a.Addr().AsSlice()), PrefixLen: a.Bits()},
		}
		if a.Addr().Is6() {
			address.Protocol = header.IPv6ProtocolNumber
		}
		err = errors.Join(err, failed("address "+l.Name, s.AddProtocolAddress(l.ID, address, stack.AddressProperties{})))
	}
	return err
}

func failed(what string, err tcpip.Error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %s", what, err)
}
