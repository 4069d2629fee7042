package compat

import (
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// bridgeFilter passes a bridge's network stack only the frames that are addressed to the bridge. gVisor's bridges pass up every frame,
// including those between two ports. With forwarding on, as under Docker, the stack sends those a second time, and the duplicates make
// servers reset connections.
type bridgeFilter struct {
	stack.NetworkDispatcher

	bridge *stack.BridgeEndpoint
}

// DeliverNetworkPacket implements stack.NetworkDispatcher.
func (o *bridgeFilter) DeliverNetworkPacket(protocol tcpip.NetworkProtocolNumber, pkt *stack.PacketBuffer) {
	to := header.Ethernet(pkt.LinkHeader().Slice()).DestinationAddress()
	if to == o.bridge.LinkAddress() || header.IsMulticastEthernetAddress(to) {
		o.NetworkDispatcher.DeliverNetworkPacket(protocol, pkt)
	}
}

// filterBridgeFrames installs bridgeFilter on every bridge of a stack that lacks it, and reports whether the stack has bridges.
func filterBridgeFrames(s *stack.Stack) bool {
	bridges := false
	for _, nic := range s.NICInfo() {
		if bridge, ok := innermost(s.GetLinkEndpointByName(nic.Name)).(*stack.BridgeEndpoint); ok {
			bridges = true
			redirect(bridge, func(to stack.NetworkDispatcher) stack.NetworkDispatcher {
				if _, ok := to.(*bridgeFilter); ok || to == nil {
					return to
				}
				return &bridgeFilter{NetworkDispatcher: to, bridge: bridge}
			})
		}
	}
	return bridges
}

// unfilterBridgeFrames removes bridgeFilter from a bridge, so that every release can load the checkpoint.
func unfilterBridgeFrames(bridge *stack.BridgeEndpoint) {
	redirect(bridge, func(to stack.NetworkDispatcher) stack.NetworkDispatcher {
		if own, ok := to.(*bridgeFilter); ok {
			return own.NetworkDispatcher
		}
		return to
	})
}

// redirect replaces a bridge's dispatcher.
func redirect(bridge *stack.BridgeEndpoint, change func(stack.NetworkDispatcher) stack.NetworkDispatcher) {
	lock := private.BridgeMu.Locker(bridge)
	lock.Lock()
	defer lock.Unlock()
	dispatcher := private.BridgeDispatcher.Of(bridge)
	*dispatcher = change(*dispatcher)
}
