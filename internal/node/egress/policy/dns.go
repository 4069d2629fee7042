package policy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// upstreamUDPBytes is the size of UDP responses that avoids IP fragmentation on common paths.
const upstreamUDPBytes = 1232

// Exchange sends a query to upstream DNS servers. It never returns nil, and reports failures with a response code.
type Exchange func(q *dns.Msg, servers []netip.Addr) *dns.Msg

// Resolve returns the response to a guest's query, which must have one question. servers are the guest's DNS servers. It calls exchange only
// if the rules allow the name, or allow the guest to query one of the servers itself.
func (p *Policy) Resolve(q *dns.Msg, servers []netip.Addr, exchange Exchange) (*dns.Msg, Decision) {
	if d, open := p.openServers(servers); len(open) > 0 {
		return exchange(q, open), d
	}
	question := q.Question[0]
	d := p.Name(question.Name)
	if d.Allowed && (p.Rules().NoDNS() || question.Qclass != dns.ClassINET || question.Qtype == dns.TypeAXFR || question.Qtype == dns.TypeIXFR) {
		d = Decision{}
	}
	if !d.Allowed {
		return prohibited(q), d
	}
	// A new message, so that nothing but the name and the type leaves the host.
	got := exchange(NewQuery(question.Name, question.Qtype), servers)
	m := new(dns.Msg).SetRcode(q, got.Rcode)
	m.RecursionAvailable, m.Truncated, m.Answer, m.Ns = got.RecursionAvailable, got.Truncated, got.Answer, got.Ns
	for _, rr := range m.Answer {
		removeECH(rr)
	}
	if q.IsEdns0() != nil {
		m.SetEdns0(upstreamUDPBytes, false)
	}
	return m, d
}

// LogEntry returns the egress log's entry for a query and its response. It reports false for an allowed AAAA query: clients send one with
// each A query, and guests have no IPv6.
func (d Decision) LogEntry(q, response *dns.Msg) (types.EgressEntry, bool) {
	question := q.Question[0]
	e := types.EgressEntry{Protocol: "dns", Name: strings.TrimSuffix(strings.ToLower(question.Name), "."), Verdict: d.Verdict(), Rule: d.Rule}
	for _, rr := range response.Answer {
		if record, ok := rr.(*dns.A); ok {
			e.Address, _ = netip.AddrFromSlice(record.A.To4())
			break
		}
	}
	if d.Allowed && response.Rcode != dns.RcodeSuccess {
		e.Reason = dns.RcodeToString[response.Rcode]
	}
	return e, !d.Allowed || question.Qtype != dns.TypeAAAA
}

// NewQuery returns a recursive query.
func NewQuery(name string, kind uint16) *dns.Msg {
	return new(dns.Msg).SetQuestion(dns.Fqdn(strings.ToLower(name)), kind).SetEdns0(upstreamUDPBytes, false)
}

// openServers returns the servers to which the guest may send any query. Programs written for E2B allow 8.8.8.8, the DNS server of its
// sandboxes, to allow DNS. So a rule that allows this address opens all servers.
func (p *Policy) openServers(servers []netip.Addr) (Decision, []netip.Addr) {
	if d := p.Address(netip.AddrFrom4([4]byte{8, 8, 8, 8})); d.Allowed && d.Rule != "" {
		return d, servers
	}
	open := slices.DeleteFunc(slices.Clone(servers), func(a netip.Addr) bool { return !p.Address(a).Allowed })
	if len(open) == 0 {
		return Decision{}, nil
	}
	return p.Address(open[0]), open
}

// prohibited returns REFUSED, with Extended DNS Error 18 if the client supports EDNS (RFC 8914).
func prohibited(q *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetRcode(q, dns.RcodeRefused)
	if q.IsEdns0() != nil {
		opt := m.SetEdns0(upstreamUDPBytes, false).IsEdns0()
		opt.Option = append(opt.Option, &dns.EDNS0_EDE{InfoCode: dns.ExtendedErrorCodeProhibited, ExtraText: "denied by the sandbox's outbound rules"})
	}
	return m
}

// removeECH deletes the key for Encrypted Client Hello from a service record. A client with that key would hide the server name.
func removeECH(rr dns.RR) {
	var service *dns.SVCB
	switch r := rr.(type) {
	case *dns.HTTPS:
		service = &r.SVCB
	case *dns.SVCB:
		service = r
	default:
		return
	}
	service.Value = slices.DeleteFunc(service.Value, func(v dns.SVCBKeyValue) bool { return v.Key() == dns.SVCB_ECHCONFIG })
}
