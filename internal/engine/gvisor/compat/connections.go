package compat

import (
	"math"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor restores the TCP connections within a guest, with two faults. It clears a connection's segment size for GSO, so that the next write
// to a veth divides by zero. And it starts no timers, so that a connection stalls if a segment was in flight.

// segmentSizes has the saved segment sizes of connections that are being restored.
type segmentSizes map[*tcp.Endpoint]int

// connectionsOf returns the TCP sockets of a stack that have a peer.
func connectionsOf(s *stack.Stack) (all []*tcp.Endpoint) {
	for _, registered := range s.RegisteredEndpoints() {
		if ep, ok := registered.(*tcp.Endpoint); ok && ep.ID.RemotePort != 0 {
			all = append(all, ep)
		}
	}
	return all
}

// senderOf returns the sending half of a connection, or nil during its handshake.
func senderOf(ep *tcp.Endpoint) any {
	if sender := private.TCPSender.Value(ep); !sender.IsNil() {
		return sender.Interface()
	}
	return nil
}

// prepareConnections runs before gVisor restores the sockets of the stacks, the first of which is the root's.
func prepareConnections(stacks []*stack.Stack) segmentSizes {
	inside := map[tcpip.Address]bool{}
	for _, s := range stacks {
		for _, addresses := range s.AllAddresses() {
			for i := range addresses {
				inside[addresses[i].AddressWithPrefix.Address] = true
			}
		}
	}
	sizes := segmentSizes{}
	for i, s := range stacks {
		container := i > 0 && private.StackTunnels.Value(s).Len() == 0 // a tunnel's peers are not inside either
		for _, ep := range connectionsOf(s) {
			sizes.prepare(ep)
			if to := ep.ID.RemoteAddress; container && !inside[to] && !header.IsV4LoopbackAddress(to) {
				*private.TCPTerminate.Of(ep) = true // like the root's connections to the outside, because its translation is lost
			}
		}
	}
	return sizes
}

func (sizes segmentSizes) prepare(ep *tcp.Endpoint) {
	// The loopback borrows a namespace's other addresses while connections to them exist, and may have accepted this one for such an address.
	if link := private.TCPLink.Of(ep); *link == linux.LOOPBACK_IFINDEX {
		*link = 0
	}
	if sender := senderOf(ep); sender != nil && sizes[ep] == 0 {
		size := private.SenderSegmentSize.Of(sender)
		sizes[ep], *size = *size, math.MaxInt32 // gVisor sets the size for GSO only when it lowers this one
	}
}

// resumeConnections resets the segment sizes of a stack's restored connections, and starts their timers.
func resumeConnections(s *stack.Stack, sizes segmentSizes) {
	idle := []tcp.EndpointState{tcp.StateTimeWait, tcp.StateClose, tcp.StateError}
	for _, ep := range connectionsOf(s) {
		ep.LockUser()
		if sender := senderOf(ep); sender != nil && !slices.Contains(idle, ep.EndpointState()) {
			size := private.SenderSegmentSize.Of(sender)
			if saved, ok := sizes[ep]; ok {
				*size = min(*size, saved)
			}
			private.TCPOffload.Of(ep).MSS = uint16(*size) //nolint:gosec // at most the MTU
			private.SendData(private.TCPSender.Value(ep).UnsafePointer())
		}
		ep.UnlockUser()
	}
}
