package compat

import (
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// fragmentable clears the don't-fragment bit on new datagram sockets. gVisor sets it as Linux does, but has no path MTU discovery, so large
// packets would be lost in tunnels. Applications can still set it with IP_MTU_DISCOVER.
func fragmentable(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		fd, control, err := call(t, n, args)
		if err != nil || args[0].Int() != linux.AF_INET && args[0].Int() != linux.AF_INET6 || linux.SockType(args[1].Int()&linux.SOCK_TYPE_MASK) == linux.SOCK_STREAM {
			return fd, control, err
		}
		if file := t.GetFile(int32(fd)); file != nil { //nolint:gosec // a descriptor
			defer file.DecRef(t)
			if s, ok := file.Impl().(socket.Socket); ok {
				var never [4]byte // IP_PMTUDISC_DONT
				_ = s.SetSockOpt(t, linux.SOL_IP, linux.IP_MTU_DISCOVER, never[:])
			}
		}
		return fd, control, nil
	}
}

// Restored repairs the network stack of a kernel that may have been restored from a checkpoint.
func Restored(k *kernel.Kernel) {
	if s, ok := k.RootNetworkNamespace().Stack().(*netstack.Stack); ok {
		repairReassembly(s.Stack)
		dropSavedNetworks(s.Stack)
		if finishNetworks == nil {
			resumeConnections(s.Stack, nil)
		} else {
			finishNetworks()
			finishNetworks = nil // it refers to all stacks
		}
	}
}

// repairReassembly restores the lock and callback of the reassembly timer, which gVisor does not save. Without them the sentry would crash 30
// seconds after the first fragment.
func repairReassembly(s *stack.Stack) {
	for number, field := range map[tcpip.NetworkProtocolNumber]private.Opaque{header.IPv4ProtocolNumber: private.IPv4Fragments, header.IPv6ProtocolNumber: private.IPv6Fragments} {
		protocol := s.NetworkProtocolInstance(number)
		if protocol == nil {
			continue
		}
		at := field.Value(protocol)
		fragments := at.Interface()
		mu, job := private.FragmentsMu.Of(fragments), *private.FragmentsJob.Of(fragments)
		mu.Lock()
		if *private.JobFunc.Of(job) == nil {
			job.Cancel() // a fragment may already have arrived
			*job = *tcpip.NewJob(s.Clock(), mu, func() { private.ReleaseFragments(at.UnsafePointer()) })
			if private.FragmentsPending.Value(fragments).Len() > 0 {
				job.Schedule(time.Second)
			}
		}
		mu.Unlock()
	}
}
