package acme

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"
	"go.uber.org/zap" //nolint:depguard // certmagic logs with it

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	propagationTimeout  = 2 * time.Minute
	propagationInterval = 2 * time.Second
)

// externalServers answers DNS-01 challenges with the operator's DNS servers. It replaces certmagic's propagation check, which follows a
// wildcard's CNAME record for as long as a resolver has it in its cache.
type externalServers struct {
	*certmagic.DNS01Solver

	resolvers []string
	// port is that of authoritative servers.
	port string
}

// Wait returns when the record is visible under the name at which it was written.
func (e externalServers) Wait(ctx context.Context, c acme.Challenge) error {
	r := txtRecord{name: dns.Fqdn(c.DNS01TXTRecordName()), value: c.DNS01KeyAuthorization()}
	var err error
	if r.zone, err = certmagic.FindZoneByFQDN(ctx, zap.NewNop(), r.name, e.resolvers); err != nil {
		return fmt.Errorf("find the zone of %s: %w", r.name, err)
	}
	return followAliases(e.await, e.resolvers)(ctx, r, true)
}

// await polls until one of acme-resolvers has the record, or all authoritative servers that respond. After the timeout one of those suffices,
// because the CA may not query a server that lags.
func (e externalServers) await(ctx context.Context, r txtRecord, _ bool) error {
	for end := time.Now().Add(propagationTimeout); retry.Wait(ctx, propagationInterval); {
		confirms := func(resolver string) bool { return r.isIn(query(ctx, r.name, dns.TypeTXT, resolver)) }
		if len(e.Resolvers) > 0 && slices.ContainsFunc(e.resolvers, confirms) {
			return nil
		}
		have, lack := e.pollZone(ctx, r)
		late := time.Now().After(end)
		if have > 0 && (lack == 0 || late) {
			return nil
		}
		if late {
			return fmt.Errorf("no name server of zone %s has the TXT record %s after %s; %d responded", r.zone, r.name, propagationTimeout, lack)
		}
	}
	return ctx.Err()
}

// pollZone counts the authoritative servers with and without the record.
func (e externalServers) pollZone(ctx context.Context, r txtRecord) (have, lack int) {
	for _, record := range query(ctx, r.zone, dns.TypeNS, e.resolvers...).Answer {
		if ns, ok := record.(*dns.NS); ok {
			switch reply := query(ctx, r.name, dns.TypeTXT, e.addresses(ctx, ns.Ns)...); {
			case r.isIn(reply):
				have++
			case reply.Authoritative:
				lack++
			}
		}
	}
	return have, lack
}

// addresses returns each HOST:PORT of a name server.
func (e externalServers) addresses(ctx context.Context, name string) (out []string) {
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		for _, record := range query(ctx, name, kind, e.resolvers...).Answer {
			if record.Header().Rrtype == kind {
				out = append(out, net.JoinHostPort(dns.Field(record, 1), e.port))
			}
		}
	}
	return out
}

func (r txtRecord) isIn(reply *dns.Msg) bool {
	return slices.ContainsFunc(reply.Answer, func(record dns.RR) bool {
		txt, ok := record.(*dns.TXT)
		return ok && strings.Join(txt.Txt, "") == r.value
	})
}

// query returns the first successful response, or else the last response. The message is empty if no server responds.
func query(ctx context.Context, name string, kind uint16, servers ...string) *dns.Msg {
	last := new(dns.Msg)
	for _, server := range servers {
		for _, network := range []string{"udp", "tcp"} {
			c := &dns.Client{Net: network, Timeout: fetchTimeout}
			if reply, _, err := c.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, kind), server); err == nil && !reply.Truncated {
				last = reply
				break
			}
		}
		if last.Response && last.Rcode == dns.RcodeSuccess {
			break
		}
	}
	return last
}
