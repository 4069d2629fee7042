package daemon

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/dns"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// buildDNS opens the DNS server for the domain, if dns-addr is set.
func (rs *roles) buildDNS(ctx context.Context) error {
	if rs.cfg.DNSAddr == "" {
		return nil
	}
	if rs.proxy == nil || rs.cfg.Domain == "" {
		return errdefs.Invalidf("dns-addr %q: the DNS server requires a domain and a proxy on this host: set domain, or remove dns-addr", rs.cfg.DNSAddr)
	}
	cfg := dns.Config{Domain: socket.Hostname(rs.cfg.Domain), Find: rs.resolveName}
	if rs.publicCert != nil {
		cfg.TXT = rs.publicCert.TXT
	}
	s, err := dns.Listen(ctx, rs.cfg.DNSAddr, cfg)
	if err != nil {
		return fmt.Errorf("%w; choose another address with --dns-addr, or run `cloister doctor` to find the process that uses it", err)
	}
	rs.closers = append(rs.closers, s.Close)
	rs.dnsServer = s
	return nil
}

// resolveName resolves a name under the domain to this host's address on the route to the client. On a joined proxy, the API's name resolves to
// the reachable servers instead.
func (rs *roles) resolveName(host string, asker netip.Addr) []netip.Addr {
	if host == "api" && !rs.Roles.Server && rs.member != nil {
		servers := rs.member.tracker.Reachable()
		if len(servers) == 0 {
			servers = rs.member.servers()
		}
		var out []netip.Addr
		for _, at := range servers {
			if a, err := netip.ParseAddr(socket.Hostname(at)); err == nil {
				out = append(out, a)
			}
		}
		return out
	}
	a, err := netip.ParseAddr(socket.OwnAddress(net.JoinHostPort(asker.String(), "9")))
	if err != nil {
		return nil
	}
	return []netip.Addr{a}
}
