package overlay

import (
	"encoding/json"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// reply captures a resolver's response.
type reply struct {
	dns.ResponseWriter
	from netip.Addr
	tcp  bool
	got  *dns.Msg
}

func (r *reply) RemoteAddr() net.Addr {
	if r.tcp {
		return &net.TCPAddr{IP: r.from.AsSlice(), Port: 1000}
	}
	return &net.UDPAddr{IP: r.from.AsSlice(), Port: 1000}
}

func (r *reply) WriteMsg(m *dns.Msg) error {
	r.got = m
	return nil
}

// TestResolver checks that a sandbox resolves names in its own network, and that queries are forwarded only with internet access.
func TestResolver(t *testing.T) {
	var asked atomic.Int32
	elsewhere := serveDNS(t, func(w dns.ResponseWriter, q *dns.Msg) {
		asked.Add(1)
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNotImplemented))
	})
	n := &Node{links: map[types.SandboxID]attached{}, byLinkAddr: map[netip.Addr]types.SandboxID{}, remote: map[string][]types.NetworkMember{}}
	member := func(id types.SandboxID, network, name, address string) types.NetworkMember {
		return types.NetworkMember{ID: id, Network: network, Name: name, Address: netip.MustParseAddr(address)}
	}
	join := func(m types.NetworkMember, guest string, internet bool) {
		n.attach(m.ID, netip.MustParseAddr(guest), guestnet.Policy{AllowInternet: internet, Member: m})
	}
	join(member("iasker", "x", "", "10.176.0.1"), "10.231.0.1", true)
	join(member("ishut", "x", "db", "10.176.0.2"), "10.231.0.3", false)
	join(member("iother", "y", "db", "10.176.0.3"), "10.231.0.5", true)
	join(types.NetworkMember{ID: "ialone"}, "10.231.0.7", true)
	far := member("ifar", "x", "db", "10.176.4.1")
	n.remote[far.NetworkKey()] = []types.NetworkMember{far}
	n.within = netip.MustParsePrefix("10.176.0.0/12")
	n.named = map[string][]types.NetworkMember{far.NetworkKey(): {member("", "x", "mirror", "192.0.2.7")}}

	silent := member("isilent", "x", "db", "10.176.5.1") // others have the name
	alone := member("ialonethere", "x", "cache", "10.176.5.2")
	silent.Silent, alone.Silent = true, true
	n.remote[far.NetworkKey()] = append(n.remote[far.NetworkKey()], silent, alone)
	n.cfg.Resolvers = []netip.Addr{elsewhere.Addr()}
	t.Run("node", func(t *testing.T) { checkQueries(t, n, elsewhere.Port()) })
	t.Run("from snapshot", func(t *testing.T) { checkQueries(t, reloadDNSSnapshot(t, n), elsewhere.Port()) })
	q := new(dns.Msg).SetQuestion("db.", dns.TypeA)
	q.Id = 1
	if m := (&resolver{node: n}).own(&attached{member: member("iasker", "x", "", "10.176.0.1")}, q); !strings.HasSuffix(m.Answer[0].String(), "10.176.4.1") {
		t.Errorf("another query has the same first record: %v", m.Answer)
	}
	if asked.Load() != 2 {
		t.Errorf("the upstream server was queried %d times; want 2", asked.Load())
	}
	if err := n.Release(t.Context(), "ishut"); err != nil {
		t.Fatal(err)
	}
	asker, _ := n.clientAt(netip.MustParseAddr("10.231.0.1"))
	if got := n.find(&asker.member, "db"); !slices.Equal(got, []netip.Addr{far.Address}) {
		t.Errorf("after a member was released, the name resolves to %v", got)
	}
}

// TestResponseSize checks that a response fits the client's UDP buffer, and is marked as truncated only if records are missing.
func TestResponseSize(t *testing.T) {
	upstream := serveDNS(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for i := range byte(20) {
			m.Answer = append(m.Answer, &dns.A{Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IP{192, 0, 2, i}})
		}
		m.Compress = true
		_ = w.WriteMsg(m)
	})
	n := &Node{links: map[types.SandboxID]attached{}, byLinkAddr: map[netip.Addr]types.SandboxID{}, cfg: Config{Resolvers: []netip.Addr{upstream.Addr()}}}
	client := netip.MustParseAddr("10.231.0.1")
	n.attach("iclient", client, guestnet.Policy{AllowInternet: true, Member: types.NetworkMember{Network: "x", Address: netip.MustParseAddr("10.176.0.1")}})
	var workers []types.NetworkMember
	for i := range byte(50) {
		workers = append(workers, types.NetworkMember{Network: "x", Name: "worker", Address: netip.AddrFrom4([4]byte{10, 176, 1, i})})
	}
	n.remote = byNetwork(workers)
	const shared = "worker.default.cloister.internal."
	for name, c := range map[string]struct {
		name           string
		edns           uint16
		tcp, truncated bool
		limit, records int
	}{
		"forwarded":        {name: "a-long-name.in-a-long-domain.example.org.", limit: 512, records: 20},
		"shared name":      {name: shared, limit: 512, records: 28, truncated: true},
		"shared with EDNS": {name: shared, edns: 1232, limit: 1232, records: 50},
		"shared over TCP":  {name: shared, tcp: true, limit: 1000, records: 50},
	} {
		q, w := new(dns.Msg).SetQuestion(c.name, dns.TypeA), &reply{from: client, tcp: c.tcp}
		if c.edns > 0 {
			q.SetEdns0(c.edns, false)
		}
		(&resolver{node: n, inFlight: make(chan struct{}, 1), port: upstream.Port()}).ServeDNS(w, q)
		packed, err := w.got.Pack()
		if err != nil || len(packed) > c.limit || len(w.got.Answer) != c.records || w.got.Truncated != c.truncated {
			t.Errorf("%s: %d bytes, %d records, truncated %t, %v; want %+v", name, len(packed), len(w.got.Answer), w.got.Truncated, err, c)
		}
	}
}

// reloadDNSSnapshot returns the node as the fallback DNS server loads it.
func reloadDNSSnapshot(t *testing.T, n *Node) *Node {
	t.Helper()
	raw, err := json.Marshal(n.snapshotDNS())
	if err != nil {
		t.Fatal(err)
	}
	var b dnsSnapshot
	if err := json.Unmarshal(raw, &b); err != nil {
		t.Fatal(err)
	}
	return b.node()
}

// checkQueries sends queries as the sandboxes of TestResolver.
func checkQueries(t *testing.T, n *Node, port uint16) {
	t.Helper()
	r := &resolver{node: n, inFlight: make(chan struct{}, 1), port: port}
	for _, tc := range []struct {
		from, name string
		kind       uint16
		code       int
		want       string
	}{
		{"10.231.0.1", "db.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "10.176.0.2 10.176.4.1"},
		{"10.231.0.1", "DB.Default.Cloister.Internal.", dns.TypeA, dns.RcodeSuccess, "10.176.0.2 10.176.4.1"},
		{"10.231.0.1", "db.", dns.TypeA, dns.RcodeSuccess, "10.176.0.2 10.176.4.1"},
		{"10.231.0.1", "ifar.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "10.176.4.1"},
		{"10.231.0.1", "cache.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "10.176.5.2"}, // its node does not respond
		{"10.231.0.1", "isilent.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "10.176.5.1"},
		{"10.231.0.1", "db.default.cloister.internal.", dns.TypeAAAA, dns.RcodeSuccess, ""},
		{"10.231.0.1", "mirror.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "192.0.2.7"},
		{"10.231.0.1", "2.0.176.10.in-addr.arpa.", dns.TypePTR, dns.RcodeSuccess, "db.default.cloister.internal."},
		{"10.231.0.1", "1.4.176.10.In-Addr.ARPA.", dns.TypePTR, dns.RcodeSuccess, "db.default.cloister.internal."},
		{"10.231.0.1", "1.0.176.10.in-addr.arpa.", dns.TypePTR, dns.RcodeSuccess, "iasker.default.cloister.internal."},
		{"10.231.0.1", "3.0.176.10.in-addr.arpa.", dns.TypePTR, dns.RcodeNameError, ""}, // of another network
		{"10.231.0.1", "9.9.176.10.in-addr.arpa.", dns.TypePTR, dns.RcodeNameError, ""},
		{"10.231.0.3", "7.2.0.192.in-addr.arpa.", dns.TypePTR, dns.RcodeRefused, ""},
		{"10.231.0.3", "300.0.176.10.in-addr.arpa.", dns.TypePTR, dns.RcodeRefused, ""},
		{"10.231.0.5", "mirror.default.cloister.internal.", dns.TypeA, dns.RcodeNameError, ""},
		{"10.231.0.5", "db.default.cloister.internal.", dns.TypeA, dns.RcodeSuccess, "10.231.0.5"}, // its own name: an address that it can bind
		{"10.231.0.3", "db.", dns.TypeA, dns.RcodeSuccess, "10.231.0.3 10.176.4.1"},
		{"10.231.0.1", "iother.default.cloister.internal.", dns.TypeA, dns.RcodeNameError, ""},
		{"10.231.0.1", "db.theirs.cloister.internal.", dns.TypeA, dns.RcodeNameError, ""},
		{"10.231.0.1", "default.cloister.internal.", dns.TypeA, dns.RcodeNameError, ""},
		{"10.231.0.1", "cloister.internal.", dns.TypeA, dns.RcodeNameError, ""},
		{"10.231.0.7", "db.default.cloister.internal.", dns.TypeA, dns.RcodeRefused, ""},
		{"10.231.9.9", "db.default.cloister.internal.", dns.TypeA, dns.RcodeRefused, ""},
		{"10.231.0.3", "example.org.", dns.TypeA, dns.RcodeRefused, ""}, // a query could exfiltrate data
		{"10.231.0.1", "example.org.", dns.TypeA, dns.RcodeNotImplemented, ""},
	} {
		w := &reply{from: netip.MustParseAddr(tc.from)}
		q := new(dns.Msg).SetQuestion(tc.name, tc.kind)
		q.Id = 0 // the ID determines the record order
		r.ServeDNS(w, q)
		var got []string
		for _, a := range w.got.Answer {
			switch a := a.(type) {
			case *dns.A:
				got = append(got, a.A.String())
			case *dns.PTR:
				got = append(got, a.Ptr)
			}
		}
		if w.got.Rcode != tc.code || strings.Join(got, " ") != tc.want {
			t.Errorf("%s queries %s %s: %s %v; want %s %q", tc.from, dns.TypeToString[tc.kind], tc.name, dns.RcodeToString[w.got.Rcode], got, dns.RcodeToString[tc.code], tc.want)
		}
	}
}

// serveDNS runs a DNS server on loopback.
func serveDNS(t *testing.T, answer dns.HandlerFunc) netip.AddrPort {
	t.Helper()
	l, err := new(net.ListenConfig).ListenPacket(t.Context(), "udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, ended := &dns.Server{PacketConn: l, Handler: answer}, make(chan struct{})
	go func() { defer close(ended); _ = s.ActivateAndServe() }()
	t.Cleanup(func() { _ = l.Close(); <-ended })
	return netip.MustParseAddrPort(l.LocalAddr().String())
}
