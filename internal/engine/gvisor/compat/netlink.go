package compat

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/log"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket/netlink"
	"gvisor.dev/gvisor/pkg/sentry/socket/netlink/nlmsg"
	"gvisor.dev/gvisor/pkg/sentry/socket/netlink/route"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/state"
	"gvisor.dev/gvisor/pkg/syserr"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// routeProtocol notices when the guest adds links or addresses, which checkpoints must then include.
//
// It is saved under the name of the embedded type, so it does not change the checkpoint format.
type routeProtocol struct{ gvisorRoutes }

type gvisorRoutes = route.Protocol // embedding it as Protocol would hide the method of that name

// StateTypeName implements state.Type, also for nil.
func (*routeProtocol) StateTypeName() string { return (*gvisorRoutes)(nil).StateTypeName() }

// StateFields implements state.Type, also for nil.
func (*routeProtocol) StateFields() []string { return (*gvisorRoutes)(nil).StateFields() }

// installRouteProtocol replaces gVisor's route protocol with routeProtocol, also for restored sockets.
func installRouteProtocol() {
	private.NetlinkProtocols[linux.NETLINK_ROUTE] = func(*kernel.Task) (netlink.Protocol, *syserr.Error) { return &routeProtocol{}, nil }
	state.Register((*routeProtocol)(nil))
}

// ProcessMessage implements netlink.Protocol.
func (p *routeProtocol) ProcessMessage(ctx context.Context, s *netlink.Socket, m *nlmsg.Message, out *nlmsg.MessageSet) *syserr.Error {
	// gVisor restores a namespace with loopback addresses, even if a process such as bubblewrap was only about to add them.
	if !s.NetworkNamespace().IsRoot() && addsLoopback(m) {
		m = withoutExcl(m)
	}
	err := p.gvisorRoutes.ProcessMessage(ctx, s, m, out)
	inner, ok := s.Stack().(*netstack.Stack)
	if !ok || err != nil {
		return err
	}
	switch m.Header().Type {
	case linux.RTM_NEWLINK:
		saveNetworks(kernel.KernelFromContext(ctx))
	case linux.RTM_NEWADDR:
		if !s.NetworkNamespace().IsRoot() {
			break
		}
		saveNetworks(kernel.KernelFromContext(ctx))
		if err := translateForwarded(inner.Stack); err != nil {
			log.Warningf("%v", err)
		}
	}
	return nil
}

// addsLoopback reports whether a message adds a loopback address to the loopback interface.
func addsLoopback(m *nlmsg.Message) bool {
	var ifa linux.InterfaceAddrMessage
	if m.Header().Type != linux.RTM_NEWADDR {
		return false
	}
	rest, ok := m.GetData(&ifa)
	if !ok || ifa.Index != linux.LOOPBACK_IFINDEX {
		return false
	}
	attrs, ok := rest.Parse()
	if !ok {
		return false
	}
	addr, ok := netip.AddrFromSlice(attrs[linux.IFA_LOCAL])
	return ok && addr.IsLoopback()
}

// withoutExcl returns the message without NLM_F_EXCL, so that adding an existing address succeeds.
func withoutExcl(m *nlmsg.Message) *nlmsg.Message {
	const flags = 6 // offset in the header
	buf := slices.Clone(m.Buffer())
	binary.NativeEndian.PutUint16(buf[flags:], m.Header().Flags&^linux.NLM_F_EXCL)
	if changed, _, ok := nlmsg.ParseMessage(buf); ok {
		return changed
	}
	return m
}
