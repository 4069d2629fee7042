package egress

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/confine/confinetest"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

func wantReset(tb testing.TB, what string, c net.Conn) {
	tb.Helper()
	_, err := c.Read(make([]byte, 1))
	wantCut(tb, what, err)
}

func TestChangeCutsConnectionsByAddress(t *testing.T) {
	l := newLab(t)
	for i, before := range []*types.EgressRules{nil, only(webAddr, otherAddr)} {
		g := l.guest(before)
		active, idle, packets := g.mustDial("tcp", webAddr+echoPort), g.mustDial("tcp", webAddr+echoPort), g.mustDial("udp", webAddr+echoPort)
		kept, keptPackets := g.mustDial("tcp", otherAddr+echoPort), g.mustDial("udp", otherAddr+echoPort)
		for _, c := range []net.Conn{active, idle, kept, keptPackets, packets} {
			must(t, echo(c, "before"))
		}
		l.pushUDP("pushed\n")
		if n, err := packets.Read(make([]byte, 100)); n != len("pushed\n") {
			t.Errorf("case %d: an unrequested datagram before the change: %d bytes, error %v", i, n, err)
		}
		g.setRules(only(otherAddr))
		l.pushUDP("pushed\n")
		wantCut(t, "TCP", echo(active, "denied"))
		must(t, echo(kept, "after"))
		must(t, echo(keptPackets, "after"))
		wantCut(t, "UDP, in both directions", echo(packets, "denied"))
		wantReset(t, "an idle connection", idle)
		must(t, echo(kept, "later"))
	}
	l.wantNotReceived("denied")
}

func TestChangeCutsConnectionsByName(t *testing.T) {
	l := newLab(t)
	for _, port := range webPorts {
		g := l.guest(nil)
		direct := g.upgrade(port, "b.test")
		g.setRules(only("a.test", "b.test"))
		wantCut(t, "a connection that the filter has not checked", echo(direct, "denied"))

		kept, cut := g.upgrade(port, "a.test"), g.upgrade(port, "b.test")
		g.setRules(only("a.test"))
		wantReset(t, "a name that is no longer allowed", cut)
		g.wantLogged("name=b.test", "closed=true", "rules were changed")
		g.wantNoName("b.test")
		for _, rules := range []*types.EgressRules{only("*.test"), only(webAddr), {Deny: []string{otherAddr}}, nil} {
			g.setRules(rules)
			must(t, echo(kept, "still allowed"))
			g.wantName("b.test")
		}
		g.setRules(only())
		wantReset(t, "a connection that has outlived the rules by name", kept)
	}
}

func TestReleaseForgetsTheSandbox(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test", otherAddr))
	open := g.upgrade("443", "a.test")
	must(t, l.node.Release(t.Context(), g.SandboxID))
	g.wantLogged("name=a.test", "closed=true", "network was removed") // the log outlives the network
	if out, err := exec.Command("nft", "list", "ruleset").CombinedOutput(); err != nil || strings.Contains(string(out), g.Link+`" : jump`) {
		t.Errorf("nft list ruleset: %v\n%s", err, out)
	}

	// The next sandbox with the same link and address inherits neither the rules nor the connection.
	l.stop()
	g.SandboxID, g.policy = types.NewSandboxID("t1e2s3"), guestnet.Policy{Rules: only("b.test")}
	l.start()
	wantCut(t, "the previous sandbox's connection", echo(open, "denied"))
	wantCut(t, "the previous sandbox's address", g.echo("tcp", otherAddr+echoPort, "denied"))
	g.wantNoName("a.test")
	g.wantName("b.test")
}

// killFilter kills the filter's process, which the lab's node has started, and waits for it to exit.
func killFilter(tb testing.TB, pid int) {
	tb.Helper()
	p, err := pidfd.Open(pid, 0)
	must(tb, err)
	defer p.Close()
	must(tb, errors.Join(p.Kill(), p.Wait(tb.Context())))
}

func TestFailsClosed(t *testing.T) {
	l := newLab(t)
	l.guest(nil).wantName("b.test")
	if pid := l.filterPID(); pid != 0 {
		t.Errorf("process %d runs for a sandbox without rules", pid)
	}
	g := l.guest(only("a.test", otherAddr))
	enforced := func(when string) {
		t.Helper()
		g.query("udp", when+".test", dns.TypeA, dns.RcodeRefused)
		g.query("udp", "a.test", dns.TypeA, dns.RcodeSuccess)
		g.wantNoName(when + ".b.test")
		wantCut(t, when, g.echo("tcp", webAddr+echoPort, when))
		g.wantName("a.test")
		must(t, g.echo("tcp", otherAddr+echoPort, "allowed"))
		g.wantLogged("denied tls", when)
		l.wantNotReceived(when)
	}
	first := l.filterPID()
	if status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", first)); err != nil || !strings.Contains(string(status), "CapEff:\t0000000000000000") {
		t.Errorf("the filter has privileges: %v\n%s", err, status)
	}
	open := g.upgrade("443", "a.test")

	l.stop()
	enforced("no-daemon")
	l.start()
	enforced("new-daemon")
	must(t, echo(open, "undisturbed"))

	killFilter(t, first)
	enforced("new-filter") // the requests wait for it

	second := l.filterPID()
	l.stop()
	killFilter(t, second)
	g.wantNoName("a.test")
	g.wantNoName("neither.b.test")
	_, err := g.exchange("tcp", resolverAddr, new(dns.Msg).SetQuestion("neither.test.", dns.TypeA))
	wantCut(t, "DNS without both processes", err)
	wantCut(t, "an address without both processes", g.echo("tcp", webAddr+echoPort, "neither"))
	must(t, g.echo("tcp", otherAddr+echoPort, "allowed"))
	l.wantNotReceived("neither")
	l.start()
	enforced("restarted")

	last := l.filterPID()
	must(t, l.node.Release(t.Context(), g.SandboxID))
	l.stop()
	eventually(t, func() error {
		if err := unix.Kill(last, 0); !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("the filter outlives a daemon without rules: %w", err)
		}
		return nil
	})
}

func TestFilterThatCannotStart(t *testing.T) {
	l := newLab(t)
	l.stop()
	l.program = filepath.Join(t.TempDir(), "missing")
	l.start()
	if _, err := l.node.Acquire(t.Context(), "sandbox", guestnet.Policy{Rules: only("a.test")}); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("Acquire: %v, want %v", err, errdefs.ErrUnavailable)
	}
	if n := l.node.Usage().Attached; n != 0 {
		t.Errorf("%d networks remain", n)
	}
	l.guest(nil).wantName("a.test")
	l.guest(types.NoInternet()).wantNoName("a.test")
}

func TestUpgradeWaitsForOpenConnections(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test", "b.test"))
	old, open := l.filterPID(), g.upgrade("443", "a.test")
	l.stop()
	binary, err := os.ReadFile(l.program)
	must(t, err)
	l.program = filepath.Join(t.TempDir(), "new")
	must(t, os.WriteFile(l.program, binary, 0o700))
	l.start()
	must(t, l.node.filter.check(t.Context()))
	g.setRules(only("a.test"))
	g.wantNoName("b.test")
	must(t, echo(open, "undisturbed"))

	must(t, open.Close())
	eventually(t, func() error {
		if pid := l.filterPID(); pid == old || pid == 0 {
			return errors.New("the idle filter of the old binary has not been replaced")
		}
		return nil
	})
	g.wantName("a.test")
	g.wantNoName("b.test")
}

func TestProcessesMatchTheSecurityModel(t *testing.T) {
	l := newLab(t)
	l.guest(only("a.test")).wantName("a.test")
	confinetest.Check(t, processName, l.filterPID())
	holder := <-l.holders
	l.holders <- holder
	confinetest.Check(t, holderName, holder.PID)
}
