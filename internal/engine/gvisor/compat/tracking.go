package compat

import (
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// trackConnections enters the untranslated connections within a guest into the tables of connection tracking, which a checkpoint lacks. If
// both ends sent their first packet at the same time, NAT would see two connections, change the port of one, and so cause a reset.
func trackConnections(stacks []*stack.Stack) {
	ends := map[stack.TransportEndpointID][]*stack.Stack{}
	for _, s := range stacks {
		for _, ep := range connectionsOf(s) {
			ends[ep.ID] = append(ends[ep.ID], s)
		}
	}
	for id, own := range ends {
		peers := ends[reversed(id)]
		if peers == nil {
			continue
		}
		delete(ends, reversed(id))
		for _, s := range slices.Concat(own, peers, stacks[:1]) { // the root may forward it
			if tables := s.IPTables(); tables.Modified() {
				track(private.TrackedConnections.Of(tables), id, header.TCPFields{Flags: header.TCPFlagSyn})
				track(private.TrackedConnections.Of(tables), reversed(id), header.TCPFields{Flags: header.TCPFlagSyn | header.TCPFlagAck, AckNum: 1})
			}
		}
	}
}

func reversed(id stack.TransportEndpointID) stack.TransportEndpointID {
	return stack.TransportEndpointID{LocalAddress: id.RemoteAddress, LocalPort: id.RemotePort, RemoteAddress: id.LocalAddress, RemotePort: id.LocalPort}
}

// track shows a table a segment that the socket id has sent, and exempts its connection from NAT.
func track(table *stack.ConnTrack, id stack.TransportEndpointID, segment header.TCPFields) {
	packet := stack.NewPacketBuffer(stack.PacketBufferOptions{ReserveHeaderBytes: header.IPv6MinimumSize + header.TCPMinimumSize})
	defer packet.DecRef()
	segment.SrcPort, segment.DstPort, segment.DataOffset = id.LocalPort, id.RemotePort, header.TCPMinimumSize
	header.TCP(packet.TransportHeader().Push(header.TCPMinimumSize)).Encode(&segment)
	packet.TransportProtocolNumber, packet.NetworkProtocolNumber = header.TCPProtocolNumber, header.IPv4ProtocolNumber
	if id.LocalAddress.Len() == header.IPv4AddressSize {
		header.IPv4(packet.NetworkHeader().Push(header.IPv4MinimumSize)).Encode(&header.IPv4Fields{SrcAddr: id.LocalAddress, DstAddr: id.RemoteAddress})
	} else {
		packet.NetworkProtocolNumber = header.IPv6ProtocolNumber
		header.IPv6(packet.NetworkHeader().Push(header.IPv6MinimumSize)).Encode(&header.IPv6Fields{SrcAddr: id.LocalAddress, DstAddr: id.RemoteAddress})
	}
	table.GetConnAndUpdatePkt(packet, true)
	packet.ConfigureNoopNAT(stack.DNAT)
	packet.ConfigureNoopNAT(stack.SNAT)
	packet.FinalizeConnTrack()
}
