package egress

import (
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

func flushRuleset(t *testing.T) {
	t.Helper()
	c := &nftables.Conn{}
	c.FlushRuleset() // of the lab's host
	must(t, c.Flush())
}

func TestFlushForwardsNothingForRulesByName(t *testing.T) {
	l := newLab(t)
	closed, reopened := l.guest(only("a.test")), l.guest(only("a.test"))
	reopened.setRules(only(webAddr))
	must(t, inNamespace(l.outside, func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(hostAddr)}) })) // a flush also ends NAT
	l.stop()
	l.killHolders() // as on a kernel without the interlock
	wantInterlocks(t, 0)
	flushRuleset(t)
	_, err := fmt.Fprint(closed.mustDial("udp4", webAddr+echoPort), "leak")
	must(t, errors.Join(err, reopened.echo("udp4", webAddr+echoPort, "allowed")))
	l.wantNotReceived("leak")
	l.start()
	closed.wantName("a.test")
}

// The filter's own check is switched off, as a bug in it would do.
func TestKernelConfinesTheFilter(t *testing.T) {
	l := newLab(t)
	l.node.filter.opMu.Lock()
	l.node.filter.cfg.Settings.Blocked = nil
	l.node.filter.opMu.Unlock()
	g := l.guest(only("a.test", "b.test"))
	l.setRecords("b.test", "A "+privateAddr)
	g.wantNoName("b.test")
	g.wantName("a.test")
	l.wantNotReceived("connect " + privateAddr)
}
