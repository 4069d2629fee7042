package compat

import (
	"errors"
	"net/netip"

	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// CallSetAddress is the control call of Uplink.SetAddress.
const CallSetAddress = "Uplink.SetAddress"

// Uplink is the guest's link to its host.
type Uplink struct{ Kernel *kernel.Kernel }

// SetAddress replaces the link's address. It fails if the guest has bound sockets to it or has created networks, which only a restore adapts.
func (u *Uplink) SetAddress(to *netip.Addr, _ *struct{}) error {
	if saved := u.Kernel.PopCheckpointState(networksKey); saved != nil {
		u.Kernel.AddStateToCheckpoint(networksKey, saved)
		return errors.New("the guest depends on its address")
	}
	s, ok := u.Kernel.RootNetworkNamespace().Stack().(*netstack.Stack)
	if !ok || !to.Is4() {
		return errors.ErrUnsupported
	}
	_, previous, _ := uplink(s.Stack)
	nic := s.Stack.CheckLocalAddress(0, header.IPv4ProtocolNumber, previous)
	next := tcpip.ProtocolAddress{Protocol: header.IPv4ProtocolNumber, AddressWithPrefix: tcpip.AddrFrom4(to.As4()).WithPrefix()}
	if err := s.Stack.AddProtocolAddress(nic, next, stack.AddressProperties{}); err != nil {
		return failed("add the address", err)
	}
	return failed("remove the previous address", s.Stack.RemoveAddress(nic, previous))
}
