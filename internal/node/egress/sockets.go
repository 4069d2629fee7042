package egress

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
)

// The indexes in sockets. The last socket is optional.
const (
	socketDNSPackets = iota
	socketDNSStreams
	socketHTTP
	socketTLS
	socketPacketLog
	maxSockets
)

// sockets are the file descriptors of the filter's inputs. They are plain numbers because an os.File may change the blocking mode, which all
// processes share.
type sockets []int

// openSockets opens the sockets at which the firewall expects the filter.
func openSockets(ctx context.Context, cfg *Config) (sockets, error) {
	if err := cfg.Network.RouteFilter(); err != nil {
		return nil, err
	}
	var out sockets
	at := cfg.Network.Filter()
	for i, address := range []netip.AddrPort{socketDNSPackets: at.DNS, socketDNSStreams: at.DNS, socketHTTP: at.HTTP, socketTLS: at.TLS} {
		fd, err := listen(address, i != socketDNSPackets)
		if err != nil {
			out.close()
			return nil, fmt.Errorf("listen on %s: %w", address, err)
		}
		out = append(out, fd)
	}
	fd, err := filter.OpenPacketLog(at.LogGroup)
	if err != nil {
		cfg.Log.WarnContext(ctx, "egress logs will lack the decisions by address", slog.Any("err", err))
		return out, nil
	}
	return append(out, fd), nil
}

func listen(at netip.AddrPort, stream bool) (int, error) {
	const queueBytes, backlog = 4 << 20, 4096
	kind, option, value := unix.SOCK_DGRAM, unix.SO_RCVBUF, queueBytes
	if stream {
		kind, option, value = unix.SOCK_STREAM, unix.SO_REUSEADDR, 1
	}
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, value), unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}))
	if err == nil && stream {
		err = unix.Listen(fd, backlog)
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

func (s sockets) close() {
	for _, fd := range s {
		_ = unix.Close(fd) // nothing is buffered
	}
}

// files returns duplicates of the sockets. The caller must close them.
func (s sockets) files() ([]*os.File, error) {
	var out []*os.File
	for _, fd := range s {
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			closefds.All(out)
			return nil, fmt.Errorf("duplicate a socket: %w", err)
		}
		out = append(out, os.NewFile(uintptr(dup), "socket"))
	}
	return out, nil
}

// inputs returns duplicates of the sockets in the form that the filter serves.
func (s sockets) inputs() (in filter.Sockets, err error) {
	files, err := s.files()
	if err != nil {
		return in, err
	}
	defer closefds.All(files[:socketPacketLog]) // package net makes its own duplicates
	if len(files) > socketPacketLog {
		in.Packets = files[socketPacketLog]
	}
	var errs [socketPacketLog]error
	in.DNSPackets, errs[socketDNSPackets] = net.FilePacketConn(files[socketDNSPackets])
	in.DNSStreams, errs[socketDNSStreams] = net.FileListener(files[socketDNSStreams])
	in.HTTP, errs[socketHTTP] = net.FileListener(files[socketHTTP])
	in.TLS, errs[socketTLS] = net.FileListener(files[socketTLS])
	return in, errors.Join(errs[:]...)
}
