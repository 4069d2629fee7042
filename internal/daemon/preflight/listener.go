package preflight

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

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

// findHolder finds the process that has bound a TCP or UDP address. Other processes may have the same port at other IP addresses.
func findHolder(network, addr string) holder {
	host, port, _ := net.SplitHostPort(addr) // an invalid address matches no socket
	ip, err := netip.ParseAddr(host)
	anyIP := err != nil || ip.IsUnspecified()
	inodes := make(map[string]bool)
	for _, file := range []string{"/proc/net/" + network, "/proc/net/" + network + "6"} {
		for _, s := range parseSockets(readFile(file)) {
			at := s.addr.Addr()
			if strconv.Itoa(int(s.addr.Port())) == port && (anyIP || at.IsUnspecified() || at == ip) {
				inodes[fmt.Sprintf("socket:[%d]", s.inode)] = true
			}
		}
	}
	if len(inodes) == 0 {
		return holder{}
	}
	files, _ := filepath.Glob("/proc/[0-9]*/fd/[0-9]*") // the pattern is well-formed
	for _, f := range files {
		target, err := os.Readlink(f)
		if err != nil || !inodes[target] {
			continue
		}
		pid, err := strconv.Atoi(strings.Split(f, "/")[2])
		if err == nil {
			return describeProcess(pid)
		}
	}
	return holder{}
}

func describeProcess(pid int) holder {
	h := holder{pid: pid, name: strings.TrimSpace(string(readFile(fmt.Sprintf("/proc/%d/comm", pid))))}
	theirs, err1 := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
	ours, err2 := os.Stat("/proc/self/exe")
	tunnel := strings.HasPrefix(string(readFile(fmt.Sprintf("/proc/%d/cmdline", pid))), "cloister-tunnel\x00") // it outlives an upgrade
	h.ours = tunnel || err1 == nil && err2 == nil && os.SameFile(theirs, ours)
	return h
}
