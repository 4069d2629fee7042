// Package compat patches the guest kernel where gVisor differs from Linux in ways that break common software.
//
// It wraps system calls and netlink messages through gVisor's own tables. It also saves and restores the network namespaces that a guest
// creates. It runs only inside a sentry.
package compat

import (
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/state"
)

// Install applies the patches. Call it before the kernel is created.
func Install() {
	installRouteProtocol()
	correctCalls()
	installWrites()
	state.Register((*networks)(nil))
	state.Register((*procfs)(nil))
}

// InstallFiles applies the patches to the calls that open or create a file. Call it after any package has replaced those.
func InstallFiles() {
	installUmask()
	WrapNamed(listUDP6, "open", "openat", "openat2")
	// The open of a FIFO waits for the other end. Linux restarts it after a handler with SA_RESTART, and runc relies on that.
	WrapNamed(replaceError(linuxerr.EINTR, linuxerr.ERESTARTSYS), "creat", "open", "openat", "openat2")
}
