package preflight

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// holder is the process that has bound a port.
type holder struct {
	pid  int
	name string
	// ours is true if it runs this binary.
	ours bool
}

// listenerFacts is the result of an attempt to listen.
type listenerFacts struct {
	err    error
	holder holder // of a port in use; the zero value when unknown
}

func checkListeners(ctx context.Context, s Settings) []Finding {
	var out []Finding
	out = append(out, CheckListeners(ctx, slices.SortedFunc(slices.Values(s.Listeners), func(a, b Listener) int { return strings.Compare(a.Setting, b.Setting) }), s.DaemonPID)...)
	for _, f := range CheckListeners(ctx, s.MultiHostListeners, s.DaemonPID) {
		if f.Level == LevelFail {
			f.Level, f.Remedy = LevelWarn, "before this host is part of a multi-host cluster, "+f.Remedy
		}
		out = append(out, f)
	}
	for _, l := range s.UDPListeners {
		out = append(out, evalListener(l, gatherListener(ctx, "udp", l.Addr)))
	}
	return out
}

// CheckListeners checks that addresses are free. own is the PID of a daemon that may be using them, or 0.
func CheckListeners(ctx context.Context, all []Listener, own int) []Finding {
	out := make([]Finding, 0, len(all))
	for _, l := range all {
		f := gatherListener(ctx, "tcp", l.Addr)
		invisible := errors.Is(f.err, unix.EADDRINUSE) && f.holder.pid == 0 || errors.Is(f.err, unix.EACCES) // assume that it is the daemon
		if own != 0 && (f.holder.pid == own || invisible) {
			f.holder = holder{pid: own, ours: true}
		}
		out = append(out, evalListener(l, f))
	}
	return out
}

func gatherListener(ctx context.Context, network, addr string) listenerFacts {
	var lc net.ListenConfig
	var ln io.Closer
	var err error
	if network == "udp" {
		ln, err = lc.ListenPacket(ctx, network, addr)
	} else {
		ln, err = lc.Listen(ctx, network, addr)
	}
	if err == nil {
		return listenerFacts{err: ln.Close()}
	}
	f := listenerFacts{err: err}
	if errors.Is(err, unix.EADDRINUSE) {
		f.holder = findHolder(network, addr)
	}
	return f
}

func evalListener(l Listener, f listenerFacts) Finding {
	check := "address " + l.Setting
	change := "choose another address with --" + l.Setting
	var dns *net.DNSError
	var text *net.AddrError
	switch {
	case f.err == nil:
		return ok(check, l.Addr+" is free")
	case f.holder.ours:
		return ok(check, fmt.Sprintf("%s is in use by Cloister itself, process %d", l.Addr, f.holder.pid))
	case errors.Is(f.err, unix.EADDRINUSE) && f.holder.pid != 0:
		return fail(check, fmt.Sprintf("%s is in use by process %d (%s)", l.Addr, f.holder.pid, f.holder.name), "stop that process, or "+change)
	case errors.Is(f.err, unix.EADDRINUSE):
		return fail(check, l.Addr+" is in use by a process that is not visible from here", change)
	case errors.Is(f.err, unix.EADDRNOTAVAIL):
		return fail(check, l.Addr+" is not an address of this host", change)
	case errors.Is(f.err, unix.EACCES):
		return fail(check, fmt.Sprintf("%s: %v", l.Addr, f.err), "run as root, or choose a port above 1023 with --"+l.Setting)
	case errors.As(f.err, &dns) || errors.As(f.err, &text):
		return fail(check, fmt.Sprintf("%q is not a valid address: %v", l.Addr, f.err), "write it as host:port, such as 127.0.0.1:3000, in --"+l.Setting)
	}
	return fail(check, fmt.Sprintf("%s: %v", l.Addr, f.err), change)
}

// findHolder finds the process that has bound a TCP or UDP address.
func findHolder(network, addr string) holder {
	sockets := boundSockets(network, addr)
	if len(sockets) == 0 {
		return holder{}
	}
	all, _ := procfs.AllProcs() // the holder is unknown otherwise
	for _, p := range all {
		files, _ := p.FileDescriptorTargets() // it may have exited, or belong to another user
		if slices.ContainsFunc(files, func(file string) bool { return sockets[file] }) {
			return describeProcess(p)
		}
	}
	return holder{}
}

// The states of a listening TCP socket and of an unconnected UDP socket. No TCP connection has the latter.
const (
	stateListening = 0x0a
	stateBound     = 0x07
)

// boundSockets returns the descriptor targets of the sockets that occupy an address. Others may have the same port at other IP addresses.
func boundSockets(network, addr string) map[string]bool {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	var v4, v6 procfs.NetIPSocket // a host may lack either table
	if network == "udp" {
		udp4, _ := proc.NetUDP()
		udp6, _ := proc.NetUDP6()
		v4, v6 = procfs.NetIPSocket(udp4), procfs.NetIPSocket(udp6)
	} else {
		tcp4, _ := proc.NetTCP()  //nolint:staticcheck // its replacement needs the kernel module tcp_diag
		tcp6, _ := proc.NetTCP6() //nolint:staticcheck // likewise
		v4, v6 = procfs.NetIPSocket(tcp4), procfs.NetIPSocket(tcp6)
	}
	host, port, _ := net.SplitHostPort(addr) // an invalid address matches no socket
	ip, found := net.ParseIP(host), make(map[string]bool)
	for _, s := range slices.Concat(v4, v6) {
		sameIP := ip == nil || ip.IsUnspecified() || s.LocalAddr.IsUnspecified() || s.LocalAddr.Equal(ip)
		if (s.St == stateListening || s.St == stateBound) && strconv.FormatUint(s.LocalPort, 10) == port && sameIP {
			found[fmt.Sprintf("socket:[%d]", s.Inode)] = true
		}
	}
	return found
}

func describeProcess(p procfs.Proc) holder {
	name, _ := p.Comm()    // empty if it has exited
	args, _ := p.CmdLine() // likewise
	theirs, err1 := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID))
	ours, err2 := os.Stat("/proc/self/exe")
	tunnel := len(args) > 0 && args[0] == "cloister-tunnel" // it outlives an upgrade
	return holder{pid: p.PID, name: name, ours: tunnel || err1 == nil && err2 == nil && os.SameFile(theirs, ours)}
}
