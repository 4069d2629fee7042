package handover

import (
	"context"
	"net"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// handshakeGrace is the time that Quiesce gives the TCP handshakes in progress, and quiesceTimeout limits its whole wait.
	handshakeGrace = 50 * time.Millisecond
	quiesceTimeout = time.Second
)

// Quiesce prepares the lasting TCP listeners for their Close, which would reset the connections that wait to be accepted. It makes them
// ignore new handshakes, and waits until their queues are empty. A client that is ignored repeats its SYN, and is then refused.
//
// The change is permanent and belongs to the socket, so no other process may serve it afterwards.
func (ls *Listeners) Quiesce(ctx context.Context) {
	var sockets []syscall.RawConn
	ls.mu.Lock()
	for _, address := range ls.lasting {
		if l, ok := ls.open[address].(*net.TCPListener); ok {
			if raw, err := l.SyscallConn(); err == nil && dropSYNs(raw) {
				sockets = append(sockets, raw)
			}
		}
	}
	ls.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, quiesceTimeout)
	defer cancel()
	for len(sockets) > 0 && retry.Wait(ctx, handshakeGrace) {
		sockets = slices.DeleteFunc(sockets, queueIsEmpty)
	}
}

// dropSYNs attaches a filter that drops the first segment of each handshake. It fails on a Multipath TCP socket, which a reload can
// inherit from an older version.
func dropSYNs(listener syscall.RawConn) (ok bool) {
	const flagsOffset, syn, ack = 13, 0x02, 0x10 // the filter sees the TCP header first
	filter := [...]unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsOffset},
		{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: syn | ack},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: syn, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_ = listener.Control(func(fd uintptr) { // it fails if the listener is closed
		ok = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program) == nil
	})
	return ok
}

func queueIsEmpty(listener syscall.RawConn) bool {
	empty := true
	_ = listener.Control(func(fd uintptr) { // a closed listener has no queue
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		empty = err != nil || info.Unacked == 0 // for a listener, that is the length of its queue
	})
	return empty
}
