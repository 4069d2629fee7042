package compat

import (
	"bytes"

	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/inet"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// acceptAnnouncements wraps sendto. Guests cannot send raw frames, but Docker 28 starts a container only if it can announce the container's
// address with ARP. The announcement takes effect in the guest's own networks, and no frame is sent.
func acceptAnnouncements(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		sent, control, err := call(t, n, args)
		if !linuxerr.Equals(linuxerr.EOPNOTSUPP, err) || args[2].Value != header.ARPSize {
			return sent, control, err
		}
		arp := make(header.ARP, header.ARPSize)
		if _, fault := t.CopyInBytes(args[1].Pointer(), arp); fault != nil || !arp.IsValid() || !bytes.Equal(arp.ProtocolAddressSender(), arp.ProtocolAddressTarget()) {
			return sent, control, err
		}
		for _, space := range namespacesOf(t.Kernel()) {
			evictNeighbor(space, tcpip.AddrFrom4Slice(arp.ProtocolAddressSender()))
		}
		return header.ARPSize, nil, nil
	}
}

// evictNeighbor deletes what a namespace has learned about an address. A new container reuses an address with another MAC address.
func evictNeighbor(space *inet.Namespace, address tcpip.Address) {
	s, ok := space.Stack().(*netstack.Stack)
	if !ok {
		return
	}
	for nic := range s.Stack.NICInfo() {
		known, _ := s.Stack.Neighbors(nic, header.IPv4ProtocolNumber) // a link without ARP has none
		for _, entry := range known {
			if entry.Addr == address && entry.State != stack.Static && entry.State != stack.Incomplete {
				_ = s.Stack.RemoveNeighbor(nic, header.IPv4ProtocolNumber, address) // it may have expired
			}
		}
	}
}
