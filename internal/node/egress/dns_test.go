package egress

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestDeniedNameCausesNoQuery(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("a.test", "*.b.test"))
	for _, network := range []string{"udp", "tcp"} {
		for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeTXT, dns.TypeHTTPS, dns.TypeANY, dns.TypeNS} {
			for _, name := range []string{"secret.test", "secret.a.test", "secreta.test", "b.test", `secret\.x.b.test`, `secret\000.b.test`, "a.test.secret.test"} {
				g.query(network, name, kind, dns.RcodeRefused)
			}
			g.query(network, "A.tEst", kind, dns.RcodeSuccess)
		}
		if m := g.query(network, "x.y.b.test", dns.TypeA, dns.RcodeSuccess); len(m.Answer) != 1 || !strings.HasSuffix(m.Answer[0].String(), webAddr) {
			t.Errorf("response by %s: %v", network, m.Answer)
		}
	}
	g.wantNoName("secret.test")
	q := new(dns.Msg).SetQuestion("secret.test.", dns.TypeA).SetEdns0(1232, false)
	m, err := g.exchange("udp", resolverAddr, q)
	must(t, err)
	if !strings.Contains(m.String(), "EDE: 18") {
		t.Errorf("the refusal has no Extended DNS Error 18:\n%s", m)
	}
	// Only the name and the type of an allowed query leave the host.
	q.Question[0].Name = "a.test."
	q.Extra = append(q.Extra, &dns.TXT{Hdr: dns.RR_Header{Name: "secret.", Rrtype: dns.TypeTXT, Class: dns.ClassINET}, Txt: []string{"secret"}})
	if m, err := g.exchange("udp", resolverAddr, q); err != nil || len(m.Answer) != 1 {
		t.Errorf("query with an additional record: %v, %v", m, err)
	}
	l.wantReceived("query a.test.", "query x.y.b.test.")
	l.wantNotReceived("secret", "query b.test.")
	g.wantLogged("denied dns", "name=secret.test ", "rule=0.0.0.0/0")
	g.wantLogged("allowed dns", "name=x.y.b.test "+webAddr, "rule=*.b.test")
}

func TestDNSWithRulesByAddress(t *testing.T) {
	l := newLab(t)
	for i, c := range []struct {
		rules *types.EgressRules
		code  int
	}{
		{only(), dns.RcodeRefused},
		{only(webAddr), dns.RcodeRefused},
		{&types.EgressRules{Deny: []string{resolverAddr}}, dns.RcodeRefused},
		{&types.EgressRules{Deny: []string{webAddr}}, dns.RcodeSuccess},
		{only(resolverAddr), dns.RcodeSuccess},
		{only("8.8.8.8"), dns.RcodeSuccess}, // stands for the sandbox's DNS servers; nothing is sent to it
	} {
		name := fmt.Sprintf("case%d.test", i)
		l.guest(c.rules).query("udp", name, dns.TypeA, c.code)
		if c.code == dns.RcodeSuccess {
			l.wantReceived("query " + name + ". at " + resolverAddr)
		} else {
			defer l.wantNotReceived(name)
		}
	}
}

func TestDNSResponses(t *testing.T) {
	l := newLab(t)
	g := l.guest(only("*.a.test"))

	large := []string{"A " + webAddr}
	for _, a := range manyAddresses(100) {
		large = append(large, "A "+a)
	}
	l.setRecords("large.a.test", large...)
	if m := g.query("udp", "large.a.test", dns.TypeA, dns.RcodeSuccess); !m.Truncated {
		t.Errorf("a response with %d records over UDP is not marked as truncated", len(m.Answer))
	}
	if m := g.query("tcp", "large.a.test", dns.TypeA, dns.RcodeSuccess); len(m.Answer) != len(large) {
		t.Errorf("%d records over TCP, want %d", len(m.Answer), len(large))
	}
	g.wantName("large.a.test")

	l.setRecords("ech.a.test", `HTTPS 1 . alpn="h2" ech="AEX+DQ=="`)
	if text := fmt.Sprint(g.query("udp", "ech.a.test", dns.TypeHTTPS, dns.RcodeSuccess).Answer); !strings.Contains(text, "alpn") || strings.Contains(text, "ech=") {
		t.Errorf("HTTPS record %s, want it without ech", text)
	}

	for _, address := range []string{webAddr, otherAddr, webAddr} { // an address that rotates, behind an alias that no rule names
		l.setRecords("moving.a.test", "CNAME cdn.test.", "A "+address)
		if at, err := g.fetch(webAddr, "443", "moving.a.test"); at != address+":443" {
			t.Errorf("response from %q, error %v; want %s", at, err, address)
		}
	}
}

func TestCachedAddresses(t *testing.T) {
	l := newLab(t)
	l.ttl.Store(3600)
	g := l.guest(only("*.a.test"))
	g.query("udp", "cached.a.test", dns.TypeA, dns.RcodeSuccess)
	l.setRecords("cached.a.test", "A "+otherAddr)
	g.wantName("cached.a.test")
	if n := l.count("query cached.a.test"); n != 1 {
		t.Errorf("%d queries, want only that of the guest", n)
	}
	if at, err := l.guest(only("*.a.test")).fetch(webAddr, "443", "cached.a.test"); at != otherAddr+":443" {
		t.Errorf("another sandbox: response from %q, error %v; want the new address", at, err)
	}
	g.setRules(only("x.a.test"))
	g.wantNoName("cached.a.test")

	l.ttl.Store(1)
	g.wantName("x.a.test")
	l.setRecords("x.a.test", "A "+otherAddr)
	eventually(t, func() error {
		if at, err := g.fetch(webAddr, "80", "x.a.test"); at != otherAddr+":80" {
			return errors.Join(err, fmt.Errorf("response from %q after the TTL", at))
		}
		return nil
	})
}

// DNS over HTTPS is HTTPS to the resolver's name or address, which the rules must allow.
func TestDNSOverHTTPS(t *testing.T) {
	l := newLab(t)
	query := func(rules *types.EgressRules, host, text string) error {
		c := tls.Client(l.guest(rules).mustDial("tcp4", otherResolver+":443"), &tls.Config{ServerName: host, InsecureSkipVerify: true})
		_, err := get(c, host, "/dns-query?name="+text)
		return err
	}
	for _, host := range []string{"b.test", otherResolver} {
		wantCut(t, host, query(only("a.test"), host, "denied"))
		must(t, query(only("a.test", host), host, "allowed"))
		l.wantReceived(host + "/dns-query?name=allowed")
	}
	l.wantNotReceived("denied")
}

func TestDNSServers(t *testing.T) {
	l := newLab(t)
	with := func(allow string, servers ...string) *guest {
		rules, err := only(allow).WithDNSServers(append([]string{}, servers...))
		must(t, err)
		return l.guest(rules)
	}
	q := new(dns.Msg).SetQuestion("b.test.", dns.TypeA)
	_, err := with(webAddr, otherResolver).exchange("tcp", otherResolver, q)
	wantCut(t, "a listed server without an allowed name", err)
	none := with("a.test")
	none.query("udp", "a.test", dns.TypeA, dns.RcodeRefused)
	l.wantNotReceived("query")
	none.wantName("a.test")
	_, err = with("a.test", otherResolver).exchange("udp", otherResolver, q)
	must(t, err)
	l.wantReceived("query b.test. at " + otherResolver)
}
