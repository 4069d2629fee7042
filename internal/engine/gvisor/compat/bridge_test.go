package compat

import (
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/ethernet"
	"gvisor.dev/gvisor/pkg/tcpip/link/packetsocket"
	"gvisor.dev/gvisor/pkg/tcpip/link/veth"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
)

// TestBridgeDeliversOnce sends packets between two containers on a bridge with forwarding enabled. Each packet must arrive once, and the
// bridge's own address must stay reachable.
func TestBridgeDeliversOnce(t *testing.T) {
	const port = 53
	host, bridge := bridgeStack(), tcpip.NICID(1)
	join(t, host, bridge, stack.NewBridgeEndpoint(1500), 1)
	if err := host.SetForwardingDefaultAndAllNICs(ipv4.ProtocolNumber, true); err != nil {
		t.Fatal(err)
	}
	var containers [2]*stack.Stack
	for i := range containers {
		outer, inner := veth.NewPair(1500, veth.DefaultBacklogSize)
		containers[i] = bridgeStack()
		id := bridge + 1 + tcpip.NICID(i)
		join(t, containers[i], 1, packetsocket.New(ethernet.New(inner)), byte(2+i))
		if err := host.CreateNIC(id, packetsocket.New(ethernet.New(outer))); err != nil {
			t.Fatal(err)
		}
		if err := host.SetNICCoordinator(id, bridge); err != nil {
			t.Fatal(err)
		}
	}
	for server, s := range map[byte]*stack.Stack{1: host, 3: containers[1]} {
		to := tcpip.FullAddress{Addr: tcpip.AddrFrom4([4]byte{10, 0, 0, server}), Port: port}
		hears, err := gonet.DialUDP(s, &to, nil, ipv4.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		says, err := gonet.DialUDP(containers[0], nil, &to, ipv4.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		for n := range byte(20) {
			if _, err := says.Write([]byte{n}); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, 1)
			_ = hears.SetReadDeadline(time.Now().Add(10 * time.Second))
			if _, err := hears.Read(got); err != nil || got[0] != n {
				t.Fatalf("10.0.0.%d got packet %d, %v; want %d, once", server, got[0], err, n)
			}
		}
	}
}

func bridgeStack() *stack.Stack {
	return stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{arp.NewProtocol, ipv4.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{udp.NewProtocol},
	})
}

// join gives a stack a link, with the address 10.0.0.last.
func join(t *testing.T, s *stack.Stack, id tcpip.NICID, link stack.LinkEndpoint, last byte) {
	t.Helper()
	if err := s.CreateNIC(id, link); err != nil {
		t.Fatal(err)
	}
	address := tcpip.AddressWithPrefix{Address: tcpip.AddrFrom4([4]byte{10, 0, 0, last}), PrefixLen: 24}
	if err := s.AddProtocolAddress(id, tcpip.ProtocolAddress{Protocol: header.IPv4ProtocolNumber, AddressWithPrefix: address},
		stack.AddressProperties{}); err != nil {
		t.Fatal(err)
	}
	s.AddRoute(tcpip.Route{Destination: address.Subnet(), NIC: id})
}
