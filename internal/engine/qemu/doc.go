// Package qemu runs each sandbox in its own VM. QEMU boots a distribution kernel directly.
//
// The package owns the QEMU processes and one directory per guest below Config.Root. It knows nothing about images, addresses or projects
// beyond a Spec. Config.Groups enforces the resource limits.
//
// # VM layout
//
// The kernel boots with an initramfs from package boot, whose init is package vminit. One read-only disk has the root image, and a second
// disk takes the guest's writes. QEMU receives both as open files, along with the tap device. The second disk has no name, so it disappears
// with the last process that has it open. QEMU runs as its own user in a jail.
//
// The first serial port is the console, on which the kernel reports OOM kills and the exit of the first process. The second carries
// requests to vminit. QEMU accepts one client per socket. The console stays connected while the guest is monitored, and the other sockets
// are opened per call.
//
// # Crash recovery
//
// A guest's record is written as soon as QEMU is running, see engine.Registry. A QEMU without a record is found through the peer
// credentials of its monitor socket.
//
// # Concurrency
//
// An Engine is safe for concurrent use under the rules of package engine. guest.mu guards a guest's exit state, and is not held during I/O.
// Each guest has one goroutine that waits for its exit and one that reads its console.
package qemu
