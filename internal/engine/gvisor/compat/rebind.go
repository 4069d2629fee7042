package compat

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/log"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/ports"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A guest gets another address with each restore. gVisor leaves a socket that is bound to the previous address unreachable,
// or closes it. This file moves such sockets to the new address.

// trackBind wraps bind. Once a socket is bound to an address other than the wildcard or loopback, checkpoints record the guest's address.
func trackBind(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if err == nil && boundToInterface(t, args[0].Int()) {
			saveNetworks(t.Kernel())
		}
		return result, control, err
	}
}

func boundToInterface(t *kernel.Task, fd int32) bool {
	file := t.GetFile(fd)
	if file == nil {
		return false
	}
	defer file.DecRef(t)
	s, ok := file.Impl().(socket.Socket)
	if !ok {
		return false
	}
	var address netip.Addr
	switch name, _, _ := s.GetSockName(t); name := name.(type) {
	case *linux.SockAddrInet:
		address = netip.AddrFrom4(name.Addr)
	case *linux.SockAddrInet6:
		address = netip.AddrFrom16(name.Addr).Unmap()
	}
	return address.Is4() && address.IsGlobalUnicast()
}

// rebinder moves the sockets of a restored stack from the guest's previous address to its new one.
type rebinder struct{ previous netip.Addr }

// Restore implements stack.RestoredEndpoint.
func (r rebinder) Restore(s *stack.Stack) {
	_, current, ok := uplink(s)
	if !ok || !r.previous.Is4() || current.As4() == r.previous.As4() {
		return
	}
	for _, ep := range s.RegisteredEndpoints() {
		info, port := endpointInfo(ep)
		if info == nil || info.ID.LocalAddress != tcpip.AddrFrom4(r.previous.As4()) || info.ID.RemoteAddress.Len() > 0 {
			continue
		}
		if err := rebind(s, ep, stack.TransportEndpointID{LocalAddress: info.ID.LocalAddress, LocalPort: port}, current); err != nil {
			log.Warningf("rebind port %d to %s: %v", port, current, err)
			continue
		}
		info.ID.LocalAddress, info.BindAddr = current, current
	}
}

// endpointInfo returns a TCP or UDP socket's own record of its address, and its port. The record is nil for other sockets.
func endpointInfo(ep stack.TransportEndpoint) (*stack.TransportEndpointInfo, uint16) {
	if e, ok := ep.(*tcp.Endpoint); ok {
		return &e.TransportEndpointInfo, e.ID.LocalPort
	}
	if !private.UDPInfo.In(ep) {
		return nil, 0
	}
	return private.UDPInfo.Of(ep), *private.UDPPort.Of(ep)
}

// rebind moves a socket's port reservation and its registration for incoming packets to another address.
func rebind(s *stack.Stack, ep stack.TransportEndpoint, id stack.TransportEndpointID, to tcpip.Address) tcpip.Error {
	info, _ := endpointInfo(ep)
	r := ports.Reservation{Transport: info.TransProto, Addr: id.LocalAddress, Port: id.LocalPort}
	if private.UDPInfo.In(ep) {
		r.Networks, r.Flags, r.BindToDevice = *private.UDPNetworks.Of(ep), *private.UDPPortFlags.Of(ep), *private.UDPDevice.Of(ep)
	} else {
		r.Networks, r.Flags, r.BindToDevice = *private.TCPNetworks.Of(ep), *private.TCPPortFlags.Of(ep), *private.TCPDevice.Of(ep)
	}
	s.UnregisterTransportEndpoint(r.Networks, r.Transport, id, ep, r.Flags, r.BindToDevice)
	s.ReleasePort(r)
	r.Addr, id.LocalAddress = to, to
	if _, err := s.ReservePort(s.SecureRNG(), r, nil); err != nil {
		return err
	}
	return s.RegisterTransportEndpoint(r.Networks, r.Transport, id, ep, r.Flags, r.BindToDevice)
}
