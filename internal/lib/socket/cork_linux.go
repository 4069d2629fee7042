package socket

import (
	"net"

	"golang.org/x/sys/unix"
)

// cork makes a TCP connection collect its writes, until the returned function sends them in one segment.
func cork(c net.Conn) (uncork func()) {
	set := func(on int) {
		if conn := socketOf(c); conn != nil {
			if raw, err := conn.SyscallConn(); err == nil {
				_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, on) }) // the writes are sent either way
			}
		}
	}
	set(1)
	return func() { set(0) }
}
