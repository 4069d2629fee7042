package harness

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// The names of a lab's namespaces and directories consist of labPrefix, the test's PID, the lab's number and the host's name.
const (
	labPrefix = "cloisterlab-"
	netnsDir  = "/run/netns"
	// leftoversLock is held by the test that removes the leftovers of killed runs.
	leftoversLock = "leftovers"
	// bridgeLink is the bridge that connects a lab's hosts.
	bridgeLink = "switch"
	// blockRules drop the packets that match the sets. They are loaded on the bridge, so that hosts see only packet loss.
	blockRules = `table bridge lab {
	set pairs { type ipv4_addr . ipv4_addr; }
	set lonely { type ipv4_addr; }
	set mute { type ipv4_addr . ipv4_addr; }
	chain forward {
		type filter hook forward priority 0;
		ip saddr . ip daddr @pairs drop
		ip saddr @lonely drop
		ip daddr @lonely drop
		ip saddr . ip daddr @mute tcp flags & (syn | ack) == syn drop
	}
}`
)

// Lab is an isolated network of simulated hosts. Each host and the bridge between them is a network namespace, so a lab does not change the
// network of the test host.
type Lab struct {
	tb     testing.TB
	prefix string
	next   byte
	// disk is the size of each host's own disk. If it is empty, hosts use the test host's disk.
	disk string
	xfs  bool
	// program is the binary that the hosts run. Empty means the binary under test.
	program string
	// share is the directory that Share returns.
	share string
	// machines are the hosts by name.
	machines map[string]*Machine
}

// labs counts the labs of this test process.
var labs atomic.Int32 //nolint:gochecknoglobals // unique within the process

// NewLab creates an empty lab, which is deleted with its hosts when the test ends. It first deletes the leftovers of killed runs.
func NewLab(tb testing.TB) *Lab {
	tb.Helper()
	NeedRoot(tb)
	removeLeftovers(tb)
	l := &Lab{
		tb: tb, prefix: fmt.Sprintf("%s%d-%d-", labPrefix, os.Getpid(), labs.Add(1)),
		next: 10, machines: make(map[string]*Machine),
	}
	tb.Cleanup(l.remove)
	l.space(bridgeLink)
	l.ip("-n", l.prefix+bridgeLink, "link", "add", bridgeLink, "type", "bridge")
	l.ip("-n", l.prefix+bridgeLink, "addr", "add", "10.99.0.1/24", "dev", bridgeLink)
	l.ip("-n", l.prefix+bridgeLink, "link", "set", bridgeLink, "up")
	l.block(blockRules)
	return l
}

// space creates a network namespace and brings its loopback interface up.
func (l *Lab) space(name string) {
	l.tb.Helper()
	l.ip("netns", "add", l.prefix+name)
	l.ip("-n", l.prefix+name, "link", "set", "lo", "up")
}

// Machine adds a host with an address in 10.99.0.0/24, which all other hosts can reach.
func (l *Lab) Machine(name string) *Machine {
	l.tb.Helper()
	m := l.newMachine(name)
	l.space(name)
	l.plug(name, m.Addr)
	return m
}

// NAT adds a host behind a NAT router. It can connect to the other hosts, but they cannot connect to it.
func (l *Lab) NAT(name string) *Machine {
	l.tb.Helper()
	m := l.newMachine(name)
	router := name + "-router"
	l.space(router)
	l.plug(router, m.Addr)
	l.space(name)
	number := m.Addr.As4()[3]
	inside, outside := fmt.Sprintf("10.98.%d.2", number), fmt.Sprintf("10.98.%d.1", number)
	l.ip("-n", l.prefix+router, "link", "add", "inside", "type", "veth", "peer", "name", "eth0", "netns", l.prefix+name)
	l.ip("-n", l.prefix+router, "addr", "add", outside+"/24", "dev", "inside")
	l.ip("-n", l.prefix+router, "link", "set", "inside", "up")
	l.ip("-n", l.prefix+name, "addr", "add", inside+"/24", "dev", "eth0")
	l.ip("-n", l.prefix+name, "link", "set", "eth0", "up")
	l.ip("-n", l.prefix+name, "route", "add", "default", "via", outside)
	err := l.inside(router, func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
	if err != nil {
		l.tb.Fatal(err)
	}
	l.rules(router, `table ip lab {
	chain post { type nat hook postrouting priority srcnat; oifname "eth0" masquerade; }
	chain forward { type filter hook forward priority 0; ct state established,related accept; iifname "eth0" drop; }
}`)
	return m
}

func (l *Lab) newMachine(name string) *Machine {
	l.tb.Helper()
	if l.machines[name] != nil || name == bridgeLink {
		l.tb.Fatalf("the host name %s is already in use", name)
	}
	dir, err := os.MkdirTemp("/var/tmp", l.prefix+name+"-") // /tmp may be a tmpfs
	if err != nil {
		l.tb.Fatal(err)
	}
	m := &Machine{Name: name, Addr: netip.AddrFrom4([4]byte{10, 99, 0, l.next}), Dir: dir, lab: l, binary: l.program}
	if m.binary == "" {
		m.binary = Binary(l.tb)
	}
	l.next++
	l.machines[name] = m
	if l.disk != "" {
		m.disk(l.disk)
	}
	return m
}

// plug connects a namespace to the bridge.
func (l *Lab) plug(name string, addr netip.Addr) {
	l.tb.Helper()
	port := fmt.Sprintf("p%d", addr.As4()[3])
	l.ip("-n", l.prefix+bridgeLink, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", l.prefix+name)
	l.ip("-n", l.prefix+bridgeLink, "link", "set", port, "master", bridgeLink, "up")
	l.ip("-n", l.prefix+name, "addr", "add", addr.String()+"/24", "dev", "eth0")
	l.ip("-n", l.prefix+name, "link", "set", "eth0", "up")
	l.ip("-n", l.prefix+name, "route", "add", "default", "via", "10.99.0.1")
}

// Partition drops all packets between two hosts.
func (l *Lab) Partition(a, b *Machine) {
	l.tb.Helper()
	l.PartitionOneWay(a, b)
	l.PartitionOneWay(b, a)
}

// PartitionOneWay drops the packets from a to b.
func (l *Lab) PartitionOneWay(a, b *Machine) {
	l.tb.Helper()
	l.block(fmt.Sprintf("add element bridge lab pairs { %s . %s }", a.Addr, b.Addr))
}

// Mute blocks new TCP connections from a to b, as a firewall does. Connections from b to a work. Heal does not undo it.
func (l *Lab) Mute(a, b *Machine) {
	l.tb.Helper()
	l.block(fmt.Sprintf("add element bridge lab mute { %s . %s }", a.Addr, b.Addr))
}

// Isolate drops all packets from and to a host.
func (l *Lab) Isolate(m *Machine) {
	l.tb.Helper()
	l.block(fmt.Sprintf("add element bridge lab lonely { %s }", m.Addr))
}

// Mend undoes any Partition or PartitionOneWay between two hosts.
func (l *Lab) Mend(a, b *Machine) {
	l.tb.Helper()
	for _, pair := range [][2]*Machine{{a, b}, {b, a}} { // add first, because nft cannot delete a missing element
		l.PartitionOneWay(pair[0], pair[1])
		l.block(fmt.Sprintf("delete element bridge lab pairs { %s . %s }", pair[0].Addr, pair[1].Addr))
	}
}

// Rejoin undoes Isolate.
func (l *Lab) Rejoin(m *Machine) {
	l.tb.Helper()
	l.block(fmt.Sprintf("delete element bridge lab lonely { %s }", m.Addr))
}

// Heal undoes all calls of Partition, PartitionOneWay and Isolate.
func (l *Lab) Heal() {
	l.tb.Helper()
	l.block("flush set bridge lab pairs; flush set bridge lab lonely")
}

func (l *Lab) block(rules string) {
	l.tb.Helper()
	l.rules(bridgeLink, rules)
}

// rules loads nftables rules in a namespace.
func (l *Lab) rules(name, text string) {
	l.tb.Helper()
	err := l.inside(name, func() error {
		cmd := exec.CommandContext(context.Background(), "nft", "-f", "-")
		cmd.Stdin = strings.NewReader(text)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("nft: %w: %s", err, bytes.TrimSpace(out))
		}
		return nil
	})
	if err != nil {
		l.tb.Fatal(err)
	}
}

// inside runs fn on a thread in one of the lab's namespaces. Processes that fn starts inherit the namespace.
func (l *Lab) inside(name string, fn func() error) error {
	return inNamespace(filepath.Join(netnsDir, l.prefix+name), fn)
}

// inNamespace runs fn on a thread in a network namespace. It never uses the main thread, because /proc reports that thread's namespace as
// the process's. A thread that cannot switch back is terminated.
func inNamespace(path string, fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			done <- inNamespace(path, fn) // occupy the main thread, so that the next goroutine gets another
			runtime.UnlockOSThread()
			return
		}
		home, err := netns.Get()
		if err != nil {
			done <- fmt.Errorf("open the thread's network namespace: %w", err)
			return
		}
		defer func() { _ = home.Close() }()
		there, err := netns.GetFromPath(path)
		if err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("open network namespace %s: %w", path, err)
			return
		}
		defer func() { _ = there.Close() }()
		if err = netns.Set(there); err == nil {
			err = fn()
		}
		if netns.Set(home) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// ip runs an ip(8) command.
func (l *Lab) ip(args ...string) {
	l.tb.Helper()
	if out, err := exec.CommandContext(context.Background(), "ip", args...).CombinedOutput(); err != nil { //nolint:gosec // the lab's own commands
		l.tb.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
}

// remove deletes the lab and its hosts, in any state.
func (l *Lab) remove() {
	for _, m := range l.machines {
		m.remove()
	}
	l.checkLeaks()
	removeSpaces(l.tb, l.prefix)
	if err := os.RemoveAll(l.share); err != nil {
		l.tb.Error(err)
	}
}

// removeSpaces deletes the namespaces whose names start with prefix, after killing their processes.
func removeSpaces(tb testing.TB, prefix string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	names, err := filepath.Glob(filepath.Join(netnsDir, prefix+"*"))
	if err != nil {
		tb.Error(err)
	}
	for _, path := range names {
		name := filepath.Base(path)
		out, err := exec.CommandContext(ctx, "ip", "netns", "pids", name).Output() //nolint:gosec // a name of ours
		if err != nil {
			tb.Logf("list processes of %s: %v", name, err)
		}
		for text := range strings.FieldsSeq(string(out)) {
			if pid, err := strconv.Atoi(text); err == nil {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited already
			}
		}
		if out, err := exec.CommandContext(ctx, "ip", "netns", "del", name).CombinedOutput(); err != nil { //nolint:gosec // a name of ours
			tb.Errorf("remove namespace %s: %v: %s", name, err, bytes.TrimSpace(out))
		}
	}
}

// removeLeftovers deletes the namespaces, processes and directories of test processes that no longer run.
func removeLeftovers(tb testing.TB) {
	tb.Helper()
	defer Lock(tb, leftoversLock)() // one test would kill the purge that another has started
	for _, pattern := range []string{filepath.Join(netnsDir, labPrefix+"*"), filepath.Join("/var/tmp", labPrefix+"*")} {
		paths, err := filepath.Glob(pattern)
		if err != nil {
			tb.Fatal(err)
		}
		for _, path := range paths {
			owner, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(path), labPrefix), "-")
			pid, err := strconv.Atoi(owner)
			if err != nil || pid == os.Getpid() || syscall.Kill(pid, 0) == nil {
				continue // its owner is still running
			}
			tb.Logf("removing %s, which a killed test left", path)
			if strings.HasPrefix(path, netnsDir) {
				removeSpaces(tb, filepath.Base(path))
				continue
			}
			end(tb, path)
			purge(tb, path)
		}
	}
}

// Readdress gives a host a new address. Its daemon must not be running.
func (l *Lab) Readdress(m *Machine) {
	l.tb.Helper()
	l.ip("-n", l.prefix+m.Name, "addr", "del", m.Addr.String()+"/24", "dev", "eth0")
	m.Addr = netip.AddrFrom4([4]byte{10, 99, 0, l.next})
	l.next++
	l.ip("-n", l.prefix+m.Name, "addr", "add", m.Addr.String()+"/24", "dev", "eth0")
	l.ip("-n", l.prefix+m.Name, "route", "replace", "default", "via", "10.99.0.1")
}
