package overlay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// nameTTL is the TTL of a sandbox's address record, in seconds.
	nameTTL = 5
	// upstreamTimeout limits a query to an upstream DNS server.
	upstreamTimeout = 3 * time.Second
	// maxUpstreamQueries limits concurrent upstream queries. Further ones fail with SERVFAIL.
	maxUpstreamQueries = 1024
)

// LogQueries sets the function that receives the decisions of outbound rules on members' queries. It must not block. Call LogQueries before
// Run.
func (n *Node) LogQueries(log func(guest netip.Addr, e types.EgressEntry)) { n.logQuery = log }

// runDNS serves DNS at the resolver's current address until ctx is done.
func (n *Node) runDNS(ctx context.Context) {
	for tries := 0; ; {
		n.mu.RLock()
		at := n.resolver
		n.mu.RUnlock()
		if !at.IsValid() {
			select {
			case <-ctx.Done():
				return
			case <-n.changed:
			}
			continue
		}
		err := n.runDNSAt(ctx, at)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			tries = 0
			continue
		}
		n.cfg.Log.WarnContext(ctx, "overlay DNS server failed, retrying", slog.Any("err", err))
		retry.Wait(ctx, retry.After(tries))
		tries++
	}
}

// runDNSAt serves DNS at an address until the address changes or ctx is done. In the latter case, the fallback server takes over.
func (n *Node) runDNSAt(ctx context.Context, at netip.Addr) error {
	if err := errors.Join(route(at), n.stopFallbackDNS()); err != nil {
		return err
	}
	where := net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, 53))
	packets, err := net.ListenUDP("udp4", where)
	if err != nil {
		return err
	}
	streams, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: where.IP, Port: where.Port})
	if err != nil {
		_ = packets.Close() // nothing was sent
		return err
	}
	files, err := filesOf(packets, streams)
	if err != nil {
		_, _ = packets.Close(), streams.Close()
		return err
	}
	defer func() { _, _ = files[0].Close(), files[1].Close() }() // the fallback server has its own copies
	err = serveNames(ctx, n, packets, streams)
	if ctx.Err() != nil {
		n.handOver(files[0], files[1])
	}
	return err
}

// filesOf returns the sockets as files to pass to another process.
func filesOf(packets *net.UDPConn, streams *net.TCPListener) ([2]*os.File, error) {
	one, err := packets.File()
	if err != nil {
		return [2]*os.File{}, err
	}
	other, err := streams.File()
	if err != nil {
		_ = one.Close() // nothing was sent
		return [2]*os.File{}, err
	}
	return [2]*os.File{one, other}, nil
}

// resolver serves the DNS queries of sandboxes in networks.
type resolver struct {
	node     *Node
	inFlight chan struct{}
	port     uint16 // of the upstream servers
}

// ServeDNS handles one query.
func (r *resolver) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	from, _ := netip.ParseAddrPort(w.RemoteAddr().String())
	who, known := r.node.clientAt(from.Addr().Unmap())
	var m *dns.Msg
	switch {
	case !known || len(q.Question) != 1 || q.Opcode != dns.OpcodeQuery:
		m = refusal(q, dns.RcodeRefused)
	default:
		if m = cmp.Or(r.own(&who, q), r.reverse(&who.member, q)); m == nil {
			m = r.forward(&who, q, w.RemoteAddr().Network())
		}
	}
	fit(m, q, w.RemoteAddr().Network())
	_ = w.WriteMsg(m) // the client retries
}

// fit compresses a response, and truncates it to the size that the client accepts over UDP (RFC 1035, RFC 6891).
func fit(m, q *dns.Msg, network string) {
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = int(opt.UDPSize())
	}
	if network == "udp" {
		m.Truncate(size)
	}
	m.Compress = true
}

// own resolves sandbox names, and returns nil for other names. A name without a dot is looked up in the client's own network.
func (r *resolver) own(client *attached, q *dns.Msg) *dns.Msg {
	requested, who := q.Question[0], &client.member
	name, below := nameOf(requested.Name, who.Project)
	if !below && strings.Contains(strings.TrimSuffix(requested.Name, "."), ".") {
		return nil
	}
	found := r.node.find(who, name)
	if len(found) == 0 {
		if !below {
			return nil
		}
		return refusal(q, dns.RcodeNameError)
	}
	m := new(dns.Msg).SetReply(q)
	m.Authoritative = true
	if requested.Qtype != dns.TypeA && requested.Qtype != dns.TypeANY || requested.Qclass != dns.ClassINET {
		return m // the name exists but has no record of that type
	}
	first := int(q.Id) % len(found) // query IDs are random, and clients use the first record
	found, ttl := slices.Concat(found[first:], found[:first]), uint32(nameTTL)
	if i := slices.Index(found, who.Address); i >= 0 && !types.VMID(who.ID).Valid() {
		// A server binds to the first address of its own name. That must be the one on eth0, which a pause or a fork can change.
		found, ttl = slices.Insert(slices.Delete(found, i, i+1), 0, client.guest), 0
		if client.aliased {
			found[0] = who.Address
		}
	}
	for _, a := range found {
		m.Answer = append(m.Answer, &dns.A{Hdr: dns.RR_Header{Name: requested.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: ttl}, A: a.AsSlice()})
	}
	return m
}

// nameOf returns NAME from NAME.PROJECT.cloister.internal. below reports whether the text is in that domain. The name is empty if the text
// is in the domain but cannot be a sandbox of the project.
func nameOf(text string, p types.Project) (name string, below bool) {
	text = strings.ToLower(strings.TrimSuffix(text, "."))
	rest, below := strings.CutSuffix(text, "."+types.NameDomain)
	if !below {
		return text, text == types.NameDomain
	}
	name, own := strings.CutSuffix(rest, "."+p.String())
	if !own || strings.Contains(name, ".") {
		return "", true
	}
	return name, true
}

// forward forwards a query to the upstream servers. It requires internet access or an outbound rule, because DNS queries can exfiltrate data.
func (r *resolver) forward(who *attached, q *dns.Msg, network string) *dns.Msg {
	if who.rules != nil {
		m, d := who.rules.Resolve(q, r.node.Resolvers(), func(q *dns.Msg, servers []netip.Addr) *dns.Msg { return r.exchange(q, network, servers) })
		if e, logged := d.LogEntry(q, m); logged && r.node.logQuery != nil {
			r.node.logQuery(who.guest, e)
		}
		return m
	}
	if !who.internet {
		return refusal(q, dns.RcodeRefused)
	}
	return r.exchange(q, network, r.node.Resolvers())
}

// exchange returns the first response of the servers.
func (r *resolver) exchange(q *dns.Msg, network string, servers []netip.Addr) *dns.Msg {
	select {
	case r.inFlight <- struct{}{}:
		defer func() { <-r.inFlight }()
	default:
		return refusal(q, dns.RcodeServerFailure)
	}
	c := &dns.Client{Net: network, Timeout: upstreamTimeout, UDPSize: dns.MaxMsgSize}
	for _, server := range servers {
		if m, _, err := c.Exchange(q, netip.AddrPortFrom(server, r.port).String()); err == nil {
			return m
		}
	}
	return refusal(q, dns.RcodeServerFailure)
}

func refusal(q *dns.Msg, code int) *dns.Msg { return new(dns.Msg).SetRcode(q, code) }
