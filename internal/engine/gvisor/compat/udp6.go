package compat

import (
	"fmt"
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/kernfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// listUDP6 wraps the calls that open a file. gVisor's /proc/net/udp6 has only its header. The wrapper gives the descriptor the table as
// of the open, in a type that all sentries can load.
func listUDP6(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		fd, control, err := call(t, n, args)
		if err != nil {
			return fd, control, err
		}
		file := t.GetFile(int32(fd)) //nolint:gosec // a descriptor
		if file == nil {
			return fd, control, nil
		}
		defer file.DecRef(t)
		if text, ok := file.Impl().(*kernfs.DynamicBytesFD); ok && file.Mount().Filesystem().FilesystemType().Name() == "proc" {
			if d, ok := file.Dentry().Impl().(*kernfs.Dentry); ok && strings.HasSuffix(d.FSLocalPath(), "/net/udp6") {
				text.DynamicBytesFileDescriptionImpl.Init(file, &vfs.StaticData{Data: udp6Table(t)})
			}
		}
		return fd, control, nil
	}
}

func udp6Table(t *kernel.Task) string {
	var table strings.Builder
	table.WriteString("  sl  local_address                         remote_address                        " +
		"st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops\n")
	for _, entry := range t.Kernel().ListSockets() {
		if entry.Sock.TryIncRef() {
			table.WriteString(udp6Row(t, entry))
			entry.Sock.DecRef(t)
		}
	}
	return table.String()
}

// udp6Row returns "" for a socket of another kind.
func udp6Row(t *kernel.Task, entry *kernel.SocketRecord) string {
	s, ok := entry.Sock.Impl().(socket.Socket)
	if !ok {
		return ""
	}
	if family, kind, protocol := s.Type(); family != linux.AF_INET6 || kind != linux.SOCK_DGRAM || protocol == linux.IPPROTO_ICMPV6 {
		return ""
	}
	local, _, _ := s.GetSockName(t)  // an error leaves the address empty
	remote, _, _ := s.GetPeerName(t) // likewise
	stat, _ := entry.Sock.Stat(t, vfs.StatOptions{Mask: linux.STATX_UID | linux.STATX_INO})
	return fmt.Sprintf("%5d: %s %s %02X 00000000:00000000 00:00000000 00000000 %5d %8d %d 2 0000000000000000 0\n",
		entry.ID, procAddress(local), procAddress(remote), s.State(), stat.UID, 0, stat.Ino)
}

func procAddress(address linux.SockAddr) string {
	a, ok := address.(*linux.SockAddrInet6)
	if !ok {
		a = &linux.SockAddrInet6{}
	}
	word := func(at int) uint32 { return hostarch.ByteOrder.Uint32(a.Addr[at:]) }
	return fmt.Sprintf("%08X%08X%08X%08X:%04X", word(0), word(4), word(8), word(12), socket.Ntohs(a.Port))
}
