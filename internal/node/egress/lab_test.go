package egress

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/overlay"
)

// The lab is a closed network. The test process is the host, in a network namespace of its own. Its only uplink leads to the namespace
// "outside", which has all of the addresses below and no further route.
const (
	guestRange   = "10.199.0.0/16"
	privateRange = "192.168.0.0/16"

	hostAddr      = "198.51.100.2"
	gatewayAddr   = "198.51.100.1"
	webAddr       = "203.0.113.10"
	otherAddr     = "203.0.113.200"
	resolverAddr  = "192.168.0.53" // in a denied range, as on many hosts
	otherResolver = "203.0.113.53"
	privateAddr   = "192.168.0.7"
	linkLocalAddr = "169.254.77.7"

	// timeout limits every wait. No test waits for it to pass.
	timeout = 30 * time.Second
	// isolatedMark is set in the environment of the test process that has its own namespace.
	isolatedMark = "CLOISTER_EGRESS_LAB"
)

func init() { runtime.LockOSThread() } //nolint:gochecknoinits // no test may move the main thread into another namespace

// TestMain runs the tests in a new network namespace, because the filter's process and all goroutines must share the lab's host.
func TestMain(m *testing.M) {
	if IsHelperProcess() {
		os.Exit(Main()) //nolint:forbidigo // the main function of that process
	}
	if os.Geteuid() != 0 || isolated() {
		m.Run()
		return
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(os.Environ(), isolatedMark+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: unix.SIGKILL}
	if err := cmd.Run(); cmd.ProcessState == nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(cmd.ProcessState.ExitCode()) //nolint:forbidigo // the result of the tests
}

func isolated() bool { return os.Getenv(isolatedMark) != "" } //nolint:forbidigo // set by TestMain

type lab struct {
	*servers
	tb   testing.TB
	dir  string
	node *Node
	// program is the binary for the next daemon's filter.
	program string
	// stop ends the node as a daemon's exit does.
	stop   func()
	guests []*guest
	// holders has the processes that were started to hold an interlock.
	holders chan *pidfd.Process
}

func newLab(tb testing.TB) *lab {
	tb.Helper()
	if !isolated() {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // a setting of the tests
			tb.Fatal("needs root")
		}
		tb.Skip("needs root")
	}
	var outside netns.NsHandle
	must(tb, onThread(func() (err error) { outside, err = netns.New(); return err }))
	uplink := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "up0"}, PeerName: "eth0", PeerNamespace: netlink.NsFd(outside)}
	must(tb, netlink.LinkAdd(uplink))
	tb.Cleanup(func() { must(tb, errors.Join(netlink.LinkDel(uplink), outside.Close())) })
	must(tb, errors.Join(configure("lo"), configure("up0", hostAddr+"/24"), netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(gatewayAddr)})))
	must(tb, inNamespace(outside, func() error {
		var local []string
		for _, a := range []string{webAddr, otherAddr, resolverAddr, otherResolver, privateAddr, linkLocalAddr} {
			local = append(local, a+"/32")
		}
		return errors.Join(configure("eth0", gatewayAddr+"/24"), configure("lo", local...))
	}))
	l := &lab{servers: startServers(tb, outside), tb: tb, dir: tb.TempDir(), program: "/proc/self/exe", holders: make(chan *pidfd.Process, 64)}
	l.start()
	tb.Cleanup(func() {
		l.stop()
		n := l.newNode()
		defer n.Close()
		must(tb, n.Purge(context.Background()))
		l.killHolders() // one that has not yet noticed the purge would stay for the next lab's guests
	})
	return l
}

func (l *lab) newNode() *Node {
	l.tb.Helper()
	resolvers, denied := []netip.Addr{netip.MustParseAddr(resolverAddr)}, netip.MustParsePrefix(privateRange)
	m, err := guestnet.New(guestnet.Config{Range: netip.MustParsePrefix(guestRange), Name: "t1e2s3", Resolvers: resolvers, Denied: []netip.Prefix{denied}})
	must(l.tb, err)
	between, err := overlay.New(overlay.Config{Manager: m, Dir: l.dir, Listen: "127.0.0.1:0", Resolvers: resolvers, Program: l.program})
	must(l.tb, err)
	return New(Config{
		Network: between, Dir: l.dir + "/egress", Program: l.program, Confine: l.recordHolder, Knows: func(types.SandboxID) bool { return true },
		Settings: filter.Settings{Roots: l.rootPEM, Resolvers: resolvers, Blocked: []netip.Prefix{denied, netip.MustParsePrefix(guestRange)}},
	})
}

// start starts a node as a daemon does, and adopts the lab's guests.
func (l *lab) start() {
	l.tb.Helper()
	n := l.newNode()
	ctx, cancel := context.WithCancel(context.Background())
	for _, g := range l.guests {
		must(l.tb, n.Adopt(ctx, g.Attachment, g.policy))
	}
	must(l.tb, n.Sweep(ctx))
	done := make(chan error)
	go func() { done <- n.Run(ctx) }()
	l.node, l.stop = n, func() {
		l.stop = func() {}
		defer n.Close()
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) { // it may not have started yet
			must(l.tb, err)
		}
	}
}

// filterPID returns the ID of the filter's process, or 0.
func (l *lab) filterPID() int {
	s := l.node.filter
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if s.process == nil {
		return 0
	}
	return s.process.handle.PID
}

// guest is a sandbox's network. The kernel of its namespace stands in for the sandbox.
type guest struct {
	guestnet.Attachment
	lab    *lab
	ns     netns.NsHandle
	policy guestnet.Policy
	// ca is the egress CA, once the guest has injected headers.
	ca *issuer.CA
}

// only returns rules that allow nothing but the given destinations.
func only(allow ...string) *types.EgressRules {
	return &types.EgressRules{Allow: allow, Deny: []string{types.AllTraffic}}
}

// guest adds a sandbox. Without rules, it has internet access.
func (l *lab) guest(rules *types.EgressRules) *guest {
	l.tb.Helper()
	must(l.tb, rules.Check())
	g := &guest{lab: l, policy: guestnet.Policy{AllowInternet: rules == nil, Rules: rules}}
	var err error
	g.Attachment, err = l.node.Acquire(l.tb.Context(), types.NewSandboxID("t1e2s3"), g.policy)
	must(l.tb, err)
	g.ns, err = netns.GetFromPath(g.NetNS)
	must(l.tb, err)
	l.tb.Cleanup(func() { _ = g.ns.Close() })
	l.guests = append(l.guests, g)
	return g
}

func (g *guest) setRules(rules *types.EgressRules) {
	g.lab.tb.Helper()
	g.policy = guestnet.Policy{AllowInternet: rules == nil, Rules: rules}
	must(g.lab.tb, g.lab.node.SetPolicy(g.lab.tb.Context(), g.SandboxID, g.policy))
}

// dial connects from the guest. The connection has a deadline, and is closed when the test ends.
func (g *guest) dial(network, address string) (c net.Conn, err error) {
	err = inNamespace(g.ns, func() (err error) { c, err = net.DialTimeout(network, address, timeout); return err })
	if err != nil {
		return nil, err
	}
	g.lab.tb.Cleanup(func() { _ = c.Close() })
	return c, c.SetDeadline(time.Now().Add(timeout))
}

func (g *guest) mustDial(network, address string) net.Conn {
	g.lab.tb.Helper()
	c, err := g.dial(network, address)
	must(g.lab.tb, err)
	return c
}

// wantLogged waits for an entry that has all of the words in its summary, and returns it.
func (g *guest) wantLogged(words ...string) (found types.EgressEntry) {
	g.lab.tb.Helper()
	eventually(g.lab.tb, func() error {
		entries, err := g.lab.node.Read(g.SandboxID, time.Time{}, types.MaxEgressEntries)
		var lines []string
		for _, e := range entries {
			line := fmt.Sprintf("%s %s name=%s %s:%d rule=%s closed=%t %s", e.Verdict, e.Protocol, e.Name, e.Address, e.Port, e.Rule, e.Closed, e.Reason)
			if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) }) {
				found = e
				return nil
			}
			lines = append(lines, line)
		}
		return errors.Join(err, fmt.Errorf("no entry with %q in the log:\n%s", words, strings.Join(lines, "\n")))
	})
	return found
}

// wantCut fails the test unless err is an immediate refusal or reset, as opposed to a timeout or an orderly end.
func wantCut(tb testing.TB, what string, err error) {
	tb.Helper()
	if !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.EPIPE) {
		tb.Errorf("%s: error %v, want a refusal or a reset", what, err)
	}
}

func eventually(tb testing.TB, check func() error) {
	tb.Helper()
	polltest.Eventually(tb, timeout, func(context.Context) error { return check() })
}

func configure(name string, addresses ...string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	for _, text := range addresses {
		a, err := netlink.ParseAddr(text)
		if err == nil {
			err = netlink.AddrAdd(link, a)
		}
		if err != nil {
			return err
		}
	}
	return netlink.LinkSetUp(link)
}

// onThread runs fn on a thread that exits afterwards.
func onThread(fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		done <- fn()
	}()
	return <-done
}

func inNamespace(ns netns.NsHandle, fn func() error) error {
	return onThread(func() error {
		if err := netns.Set(ns); err != nil {
			return err
		}
		return fn()
	})
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}
