package compat

import (
	"slices"
	"sync"

	"gvisor.dev/gvisor/pkg/sentry/inet"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// known lists the guest's network namespaces, which gVisor does not. One without a task exists while a mount, a file or a socket refers to it.
var known struct { //nolint:gochecknoglobals // a sentry has one guest
	sync.Mutex

	spaces []*inet.Namespace
}

// namespacesOf returns the guest's network namespaces, the root first. It retains those that have a task now, and the given ones.
func namespacesOf(k *kernel.Kernel, more ...*inet.Namespace) []*inet.Namespace {
	more = slices.Concat([]*inet.Namespace{k.RootNetworkNamespace()}, more)
	for _, t := range k.TaskSet().Root.Tasks() {
		more = append(more, t.NetworkNamespace())
	}
	known.Lock()
	defer known.Unlock()
	for _, space := range more {
		if space != nil && !slices.Contains(known.spaces, space) {
			known.spaces = append(known.spaces, space)
		}
	}
	known.spaces = slices.DeleteFunc(known.spaces, func(space *inet.Namespace) bool { return !space.IsRoot() && space.GetInode().ReadRefs() == 0 })
	return slices.Clone(known.spaces)
}

// withUnrecorded appends the stacks that have TCP sockets and are not among the recorded ones. Before 0.7, a checkpoint did not record a
// namespace without a task. Its links are lost, but a restore waits for all sockets.
func withUnrecorded(k *kernel.Kernel, stacks []*stack.Stack) []*stack.Stack {
	endpoints := tcpip.GetDanglingEndpoints()
	for _, s := range k.ListSockets() {
		if private.SocketEndpoint.In(s.Sock.Impl()) {
			endpoints = append(endpoints, *private.SocketEndpoint.Of(s.Sock.Impl()))
		}
	}
	for _, ep := range endpoints {
		if ep, ok := ep.(*tcp.Endpoint); ok && !slices.Contains(stacks, *private.TCPStack.Of(ep)) {
			stacks = append(stacks, *private.TCPStack.Of(ep))
		}
	}
	return stacks
}
