package compat

import (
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
