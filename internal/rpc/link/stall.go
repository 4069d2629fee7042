package link

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// ackPoll is how often a direct stream is checked for a dead host.
const ackPoll = ackTimeout / 4

// tolerateStalls lets the reader of a direct stream pause for any time. TCP_USER_TIMEOUT would close the connection then, because
// it also limits how long the receive window may be full. A timer takes over its other job until the connection is closed.
func tolerateStalls(c net.Conn) {
	if wrapper, ok := c.(interface{ Unwrap() net.Conn }); ok {
		c = wrapper.Unwrap()
	}
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 0) })
	var check func()
	check = func() {
		var info *unix.TCPInfo
		_ = raw.Control(func(fd uintptr) { info, _ = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
		switch {
		case info == nil: // closed
		case info.Unacked > 0 && info.Retransmits > 0 && time.Duration(info.Last_ack_recv)*time.Millisecond > ackTimeout:
			abort(tcp)
		default:
			time.AfterFunc(ackPoll, check)
		}
	}
	time.AfterFunc(ackPoll, check)
}
