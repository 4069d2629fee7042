package acme_test

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

const (
	zoneName   = "example.test."
	otherZone  = "challenges.test."
	domain     = "sandbox.example.test"
	recordName = "_acme-challenge." + domain + "."
	keySecret  = "c2VjcmV0IG9mIHRoZSB0ZXN0"
)

// zone is the operator's own DNS server. Each TXT record is a file in dir, which has the record's name.
type zone struct {
	dir, addr string
	// aliases are the CNAME records.
	aliases map[string]string
}

func startZone(t *testing.T, aliases map[string]string) zone {
	t.Helper()
	var streams net.Listener
	var packets net.PacketConn
	for packets == nil { // the port must be free in both protocols
		streams = must(net.Listen("tcp", "127.0.0.1:0"))
		packets, _ = net.ListenPacket("udp", streams.Addr().String())
	}
	t.Cleanup(func() { _, _ = streams.Close(), packets.Close() })
	z := zone{t.TempDir(), streams.Addr().String(), aliases}
	for _, s := range []*dns.Server{{Listener: streams}, {PacketConn: packets}} {
		s.Handler, s.TsigSecret = z, map[string]string{"acme.": keySecret}
		s.MsgAcceptFunc = func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept }
		go func() { _ = s.ActivateAndServe() }()
	}
	return z
}

// alias returns the target of a name's CNAME record, or "". A wildcard applies only to names without records.
func (z zone) alias(name string) string {
	if _, err := os.Stat(filepath.Join(z.dir, name)); err == nil || z.aliases[name] != "" {
		return z.aliases[name]
	}
	_, parent, _ := strings.Cut(name, ".")
	return z.aliases["*."+parent]
}

func (z zone) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	m, asked := new(dns.Msg).SetReply(q), q.Question[0]
	for target := z.alias(asked.Name); target != ""; target = z.alias(target) {
		m.Answer, asked.Name = append(m.Answer, must(dns.NewRR(asked.Name+" CNAME "+target))), target
	}
	apex := asked.Name == zoneName || asked.Name == otherZone
	switch text, err := os.ReadFile(filepath.Join(z.dir, asked.Name)); {
	case q.Opcode == dns.OpcodeUpdate && (q.IsTsig() == nil || w.TsigStatus() != nil || !apex || !dns.IsSubDomain(asked.Name, q.Ns[0].Header().Name)):
		m.Rcode = dns.RcodeNotAuth
	case q.Opcode == dns.OpcodeUpdate:
		if r, _ := q.Ns[0].(*dns.TXT); r.Hdr.Class == dns.ClassNONE {
			_ = os.Remove(filepath.Join(z.dir, r.Hdr.Name))
		} else {
			_ = os.WriteFile(filepath.Join(z.dir, r.Hdr.Name), []byte(r.Txt[0]), 0o600)
		}
		m.SetTsig("acme.", dns.HmacSHA256, 300, time.Now().Unix())
	case asked.Qtype == dns.TypeSOA && apex:
		m.Answer = []dns.RR{must(dns.NewRR(asked.Name + " SOA ns.example.test. root.example.test. 1 1 1 1 1"))}
	case asked.Qtype == dns.TypeNS && apex:
		m.Answer = []dns.RR{must(dns.NewRR(asked.Name + " NS ns.example.test."))}
	case asked.Qtype == dns.TypeA && asked.Name == "ns.example.test.":
		m.Answer = []dns.RR{must(dns.NewRR(asked.Name + " A 127.0.0.1"))}
	case asked.Qtype == dns.TypeTXT && err == nil:
		m.Answer = append(m.Answer, must(dns.NewRR(asked.Name+` TXT "`+strings.TrimSpace(string(text))+`"`)))
	}
	_ = w.WriteMsg(m)
}
