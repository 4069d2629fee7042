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
func (d *daemon) buildDNS(ctx context.Context) error {
	if d.cfg.DNSAddr == "" {
		return nil
	}
	if d.proxy == nil || d.cfg.Domain == "" {
		return errdefs.Invalidf("dns-addr %q: the DNS server requires a domain and a proxy on this host: set domain, or remove dns-addr", d.cfg.DNSAddr)
	}
	cfg := dns.Config{Domain: socket.Hostname(d.cfg.Domain), Find: d.resolveName}
	if d.publicCert != nil {
		cfg.TXT = d.publicCert.TXT
	}
	s, err := dns.Listen(ctx, d.cfg.DNSAddr, cfg)
	if err != nil {
		return fmt.Errorf("%w; choose another address with --dns-addr, or run `cloister doctor` to find the process that uses it", err)
	}
	d.closers = append(d.closers, s.Close)
	d.dnsServer = s
	return nil
}

// resolveName resolves a name under the domain to this host's address on the route to the client. On a joined proxy, the API's name resolves to
// the reachable servers instead.
func (d *daemon) resolveName(host string, asker netip.Addr) []netip.Addr {
	if host == "api" && !d.roles.Server && d.member != nil {
		servers := d.member.tracker.Reachable()
		if len(servers) == 0 {
			servers = d.member.servers()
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
