package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

func socketProbes() probes {
	return probes{
		"tcp-credentials": func() {
			peer, err := unix.GetsockoptUcred(must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)), unix.SOL_SOCKET, unix.SO_PEERCRED)
			report(peer.Pid, peer.Uid, peer.Gid, err)
		},
		"epoll-close": epollAfter(func(client, peer int) {
			check(unix.Shutdown(client, unix.SHUT_WR))
			must(unix.Read(peer, make([]byte, 1)))
		}),
		"epoll-reset": epollAfter(func(_, peer int) {
			check(unix.SetsockoptLinger(peer, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
		}),
		"udp6-table": func() {
			fd := must(unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM, 0))
			check(unix.Bind(fd, &unix.SockaddrInet6{}))
			port := must(unix.Getsockname(fd)).(*unix.SockaddrInet6).Port //nolint:errcheck // the socket's family
			for row := range strings.Lines(procFile(os.Getpid(), "net/udp6")) {
				if f := strings.Fields(row); f[1] == fmt.Sprintf("%032d:%04X", 0, port) {
					report(f[2], f[3], f[7], f[9] == strconv.FormatUint(fstat(fd).Ino, 10))
				}
			}
		},
	}
}

// epollAfter returns a probe that reports whether epoll has an error for a TCP connection, once prepare has run and the peer has closed.
func epollAfter(prepare func(client, peer int)) func() {
	return func() {
		server, client := must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)), must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0))
		check(unix.Bind(server, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
		check(unix.Listen(server, 1))
		check(unix.Connect(client, must(unix.Getsockname(server))))
		peer, _, err := unix.Accept(server)
		check(err)
		prepare(client, peer)
		check(unix.Close(peer))
		await(func() bool {
			return must(unix.GetsockoptTCPInfo(client, unix.SOL_TCP, unix.TCP_INFO)).State >= unix.BPF_TCP_TIME_WAIT
		})
		epoll, events := must(unix.EpollCreate1(0)), make([]unix.EpollEvent, 1)
		check(unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, client, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLPRI, Fd: 77}))
		report(must(unix.EpollWait(epoll, events, 0)), events[0].Events&unix.EPOLLERR != 0)
	}
}
