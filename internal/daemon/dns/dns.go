// Package dns is an authoritative DNS server for the names under a cluster's domain.
//
// It serves only that domain and does not recurse, so it cannot be abused as an open resolver. The caller resolves each name per client,
// because clients may reach the host at different addresses.
package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/miekg/dns"
)

// ttl is the TTL of records, in seconds.
const ttl = 60

// Config configures a Server.
type Config struct {
	// Domain is the domain to serve, without a port.
	Domain string
	// Find returns the addresses of a name for a client. host is the part before the domain, or "" for the domain itself.
	Find func(host string, asker netip.Addr) []netip.Addr
	// TXT returns the TXT record of a name, or "". It may be nil.
	TXT func(host string) string
}

// Server is a DNS server. Call Serve to run it.
type Server struct {
	cfg     Config
	packets net.PacketConn
	streams net.Listener
}

// Listen opens HOST:PORT over UDP and TCP.
func Listen(ctx context.Context, at string, cfg Config) (*Server, error) {
	streams, err := new(net.ListenConfig).Listen(ctx, "tcp", at)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", at, err)
	}
	packets, err := new(net.ListenConfig).ListenPacket(ctx, "udp", streams.Addr().String()) // the same port, even if at specifies port 0
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen on %s: %w", at, err), streams.Close())
	}
	cfg.Domain = strings.ToLower(strings.Trim(cfg.Domain, "."))
	return &Server{cfg: cfg, packets: packets, streams: streams}, nil
}

// Addr returns the listen address.
func (s *Server) Addr() net.Addr { return s.streams.Addr() }

// Close closes the listeners.
func (s *Server) Close() error {
	_, _ = s.packets.Close(), s.streams.Close() // already closed if they were served
	return nil
}

// Serve handles queries until ctx is done.
func (s *Server) Serve(ctx context.Context) error {
	servers := []*dns.Server{{PacketConn: s.packets, Handler: s}, {Listener: s.streams, Handler: s}}
	ended := make(chan error, len(servers))
	for _, one := range servers {
		go func() { ended <- one.ActivateAndServe() }()
	}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	err := <-ended
	_ = s.Close()
	<-ended
	if ctx.Err() != nil {
		return nil // a requested shutdown
	}
	return fmt.Errorf("serve DNS: %w", err)
}

// ServeDNS handles one query.
func (s *Server) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	asker, _ := netip.ParseAddrPort(w.RemoteAddr().String())
	_ = w.WriteMsg(s.answer(q, asker.Addr().Unmap())) // the client retries
}

func (s *Server) answer(q *dns.Msg, asker netip.Addr) *dns.Msg {
	if len(q.Question) != 1 || q.Opcode != dns.OpcodeQuery {
		return new(dns.Msg).SetRcode(q, dns.RcodeRefused)
	}
	asked := q.Question[0]
	host, ours := s.hostOf(asked.Name)
	if !ours || asked.Qclass != dns.ClassINET {
		return new(dns.Msg).SetRcode(q, dns.RcodeRefused)
	}
	m := new(dns.Msg).SetReply(q)
	m.Authoritative = true
	if asked.Qtype == dns.TypeTXT && s.cfg.TXT != nil {
		if text := s.cfg.TXT(host); text != "" {
			m.Answer = append(m.Answer, &dns.TXT{Hdr: dns.RR_Header{Name: asked.Name, Rrtype: dns.TypeTXT, Class: dns.ClassINET}, Txt: []string{text}})
		}
	}
	for _, a := range s.cfg.Find(host, asker) {
		head := dns.RR_Header{Name: asked.Name, Class: dns.ClassINET, Ttl: ttl}
		switch {
		case a.Is4() && (asked.Qtype == dns.TypeA || asked.Qtype == dns.TypeANY):
			head.Rrtype = dns.TypeA
			m.Answer = append(m.Answer, &dns.A{Hdr: head, A: a.AsSlice()})
		case a.Is6() && (asked.Qtype == dns.TypeAAAA || asked.Qtype == dns.TypeANY):
			head.Rrtype = dns.TypeAAAA
			m.Answer = append(m.Answer, &dns.AAAA{Hdr: head, AAAA: a.AsSlice()})
		}
	}
	return m // an empty response means that the name exists but has no record of this type
}

// hostOf returns the part of a name before the domain.
func (s *Server) hostOf(name string) (host string, ours bool) {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if name == s.cfg.Domain {
		return "", true
	}
	return strings.CutSuffix(name, "."+s.cfg.Domain)
}
