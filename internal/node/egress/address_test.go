package egress

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// manyAddresses returns n addresses that are not adjacent, and that the lab does not use.
func manyAddresses(n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = netip.AddrFrom4([4]byte{198, 18, byte(i >> 7), byte(i << 1)}).String()
	}
	return out
}

func TestRulesByAddress(t *testing.T) {
	l := newLab(t)
	changing := l.guest(nil)
	for i, c := range []struct {
		rules      *types.EgressRules
		web, other bool
	}{
		{only(), false, false},
		{only(webAddr), true, false},
		{only("203.0.113.128/25"), false, true},
		{only("203.0.113.0/25", "203.0.113.128/25"), true, true},
		{only(append(manyAddresses(10_000), webAddr)...), true, false},
		{only(types.AllTraffic), true, true},
		{&types.EgressRules{Deny: []string{otherAddr}}, true, false},
		{&types.EgressRules{Deny: []string{"203.0.113.0/24"}, Allow: []string{otherAddr}}, false, true},
		{&types.EgressRules{Deny: []string{webAddr}, Allow: []string{"203.0.113.0/24"}}, true, true},
		{&types.EgressRules{Allow: []string{webAddr}}, true, true},
		{only("*"), false, false},
		{nil, true, true},
	} {
		changing.setRules(c.rules)
		for j, g := range []*guest{l.guest(c.rules), changing} {
			for address, allowed := range map[string]bool{webAddr: c.web, otherAddr: c.other} {
				text := fmt.Sprintf("case %d.%d.", i, j)
				for _, network := range []string{"tcp", "udp"} {
					if j > 0 && network == "udp" { // the kernel limits the rate of ICMP errors to one guest
						continue
					}
					err, record := g.echo(network, address+echoPort, text), network+" "+address+echoPort+" "+text
					if allowed {
						must(t, err)
						l.wantReceived(record)
					} else {
						wantCut(t, record, err)
						defer l.wantNotReceived(record)
					}
				}
			}
		}
	}
	// The host's administrator must still be able to list the rules.
	if out, err := exec.Command("nft", "list", "ruleset").CombinedOutput(); err != nil || !strings.Contains(string(out), "chain divert") {
		t.Errorf("nft list ruleset: %v\n%.2000s", err, out)
	}
}

func TestByteCountsByAddress(t *testing.T) {
	l := newLab(t)
	g := l.guest(only(webAddr, otherAddr, otherResolver))
	const size = 100_000
	want := func(protocol, address string, sent, received int64) {
		t.Helper()
		const headers = 20_000
		e := g.wantLogged("allowed "+protocol, address, "closed=true")
		if e.SentBytes < sent || e.SentBytes > sent+headers || e.ReceivedBytes < received || e.ReceivedBytes > received+headers {
			t.Errorf("%+v, want %d bytes sent and %d received, plus headers", e, sent, received)
		}
	}
	download := func(address string) net.Conn {
		c := g.mustDial("tcp4", address+":80")
		_, err := get(c, "a.test", fmt.Sprint("/bytes?", size))
		must(t, err)
		return c
	}
	open := download(otherResolver)
	must(t, download(webAddr).Close())
	want("tcp", webAddr+":80", 1, size)

	must(t, g.echo("udp4", otherAddr+echoPort, strings.Repeat("x", 999)))
	g.setRules(only(webAddr, otherResolver))
	want("udp", otherAddr+echoPort, 1000, 1000)

	_, err := get(open, "a.test", fmt.Sprint("/bytes?", size))
	must(t, err)
	g.ping(webAddr)
	must(t, l.node.Release(t.Context(), g.SandboxID))
	want("tcp", otherResolver+":80", 1, 2*size)
	want("icmp", webAddr, 28, 28)
}

// A change of rules reaches the filter and the firewall concurrently. The firewall deletes the kernel's counts, and must not depend on
// the supervisor to have read them.
func TestByteCountsWhileTheFilterIsBusy(t *testing.T) {
	l := newLab(t)
	g := l.guest(only(webAddr, otherAddr))
	changed := make(chan error, 1)
	func() {
		l.node.filter.opMu.Lock()
		defer l.node.filter.opMu.Unlock()
		must(t, g.echo("udp4", otherAddr+echoPort, strings.Repeat("x", 999)))
		idle := g.mustDial("tcp4", otherAddr+echoPort)
		go func() { changed <- l.node.SetPolicy(t.Context(), g.SandboxID, guestnet.Policy{Rules: only(webAddr)}) }()
		_, err := idle.Read(make([]byte, 1)) // the reset follows the deletion
		wantCut(t, "an idle connection", err)
	}()
	must(t, <-changed)
	if e := g.wantLogged("allowed udp", otherAddr+echoPort, "closed=true"); e.SentBytes < 1000 || e.ReceivedBytes < 1000 {
		t.Errorf("%+v, want at least 1000 bytes in each direction", e)
	}
	g.wantLogged("allowed tcp", otherAddr+echoPort, "closed=true")
}

func TestNoRuleOpensBlockedAddresses(t *testing.T) {
	l := newLab(t)
	neighbor := l.guest(nil)
	go l.echoStreams(l.listen(neighbor.ns, echoPort))
	blocked := []string{hostAddr, privateAddr, linkLocalAddr, resolverAddr, neighbor.GuestAddr.String()}
	g := l.guest(only(append([]string{types.AllTraffic, "*"}, blocked...)...))
	for _, a := range append(blocked, g.Gateway.String()) {
		wantCut(t, a, g.echo("tcp", a+echoPort, "blocked"))
		g.wantLogged("denied tcp", a+echoPort, "blocked range")
	}
	_, err := g.dial("tcp", l.node.Filter().HTTP.String())
	wantCut(t, "the filter's own address", err)
	must(t, g.echo("tcp", webAddr+echoPort, "allowed"))
	g.wantLogged("allowed tcp", webAddr+echoPort, "rule=0.0.0.0/0")
	if n := l.count("connect "); n != 1 {
		t.Errorf("the servers have accepted %d connections, want only the allowed one", n)
	}
}

// TestNamesOpenOnlyWebPorts covers the other ways to an allowed name's address: QUIC, DNS over TLS, other DNS servers, fragments and ICMP.
func TestNamesOpenOnlyWebPorts(t *testing.T) {
	l := newLab(t)
	for name, try := range map[string]func(g *guest, text string) error{
		"QUIC":         func(g *guest, text string) error { return g.echo("udp", webAddr+":443", text) },
		"DNS over TLS": func(g *guest, text string) error { return g.echo("tcp", webAddr+":853", text) },
		"fragments": func(g *guest, text string) error {
			return g.echo("udp", webAddr+echoPort, text+strings.Repeat("x", 4000))
		},
		"another DNS server": func(g *guest, text string) error {
			_, err := g.exchange("udp", otherResolver, new(dns.Msg).SetQuestion(text+".a.test.", dns.TypeA))
			return err
		},
	} {
		wantCut(t, name, try(l.guest(only("*")), "by-name"))
		if err := try(l.guest(only(webAddr, otherResolver)), "by-address"); err != nil {
			t.Errorf("%s to an allowed address: %v", name, err)
		}
	}
	l.wantNotReceived("by-name")
	if n := l.count("by-address"); n != 4 {
		t.Errorf("the servers have received %d allowed messages, want 4", n)
	}
	for want, rules := range map[ipv4.ICMPType]*types.EgressRules{ipv4.ICMPTypeDestinationUnreachable: only("*"), ipv4.ICMPTypeEchoReply: only(webAddr)} {
		g := l.guest(rules)
		if got := g.ping(webAddr); got != want {
			t.Errorf("ping with %v: %v, want %v", rules.Allow, got, want)
		}
		g.wantLogged("icmp", webAddr)
	}
}

// Root in a VM can turn IPv6 on. Here it is also on at the host's end of the link, so that only the table stops it.
func TestIPv6IsClosed(t *testing.T) {
	l := newLab(t)
	g := l.guest(only(types.AllTraffic, "2001:db8::/32"))
	enable := func(name, address, peer, peerMAC string) error {
		err := os.WriteFile("/proc/sys/net/ipv6/conf/"+name+"/disable_ipv6", []byte("0"), 0o600)
		// The kernel adds an address's local route in the background, even with nodad.
		const script = `ip addr add $1/64 dev $0 nodad; ip neigh add $2 lladdr $3 dev $0
			until ip -6 route show table all type local | grep -qw $1; do sleep 0.01; done`
		out, ipErr := exec.Command("timeout", "30", "sh", "-ec", script, name, address, peer, peerMAC).CombinedOutput()
		if err = errors.Join(err, ipErr); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	var inside *net.Interface
	outside, err := net.InterfaceByName(g.Link)
	must(t, err)
	must(t, inNamespace(g.ns, func() (err error) {
		inside, err = net.InterfaceByName("eth0")
		return errors.Join(err, enable("eth0", "2001:db8::2", "2001:db8::1", outside.HardwareAddr.String()))
	}))
	must(t, enable(g.Link, "2001:db8::1", "2001:db8::2", inside.HardwareAddr.String()))
	server, err := net.ListenPacket("udp6", "[::]"+echoPort)
	must(t, err)
	defer func() { _ = server.Close() }()
	go l.echoPackets(server)

	c := g.mustDial("udp6", "[2001:db8::1]"+echoPort)
	_, err = fmt.Fprint(c, "leak")
	must(t, errors.Join(err, g.echo("udp4", webAddr+echoPort, "allowed")))
	l.stop()
	l.killHolders()
	wantInterlocks(t, 0)
	flushRuleset(t)
	must(t, echo(c, "without the table"))
	l.wantNotReceived("leak")
}

// ping returns the type of the response to an echo request.
func (g *guest) ping(address string) icmp.Type {
	tb := g.lab.tb
	tb.Helper()
	var c *icmp.PacketConn
	must(tb, inNamespace(g.ns, func() (err error) { c, err = icmp.ListenPacket("ip4:icmp", "0.0.0.0"); return err }))
	defer func() { _ = c.Close() }()
	must(tb, c.SetDeadline(time.Now().Add(timeout)))
	request, err := (&icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{ID: 1, Seq: 1}}).Marshal(nil)
	must(tb, err)
	_, err = c.WriteTo(request, &net.IPAddr{IP: net.ParseIP(address)})
	must(tb, err)
	buf := make([]byte, 1500)
	n, _, err := c.ReadFrom(buf)
	must(tb, err)
	m, err := icmp.ParseMessage(ipv4.ICMPTypeEcho.Protocol(), buf[:n])
	must(tb, err)
	return m.Type
}
