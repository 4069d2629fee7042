package guestnet

import (
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// The ports of the egress filter. They are above Linux's default range of ephemeral ports.
const (
	FilterDNSPort  = 61053
	FilterHTTPPort = 61080
	FilterTLSPort  = 61443
)

const (
	// maxSpans limits the permitted spans of a node, so that the whole table fits into one transaction. A span takes 40 bytes of socketBytes.
	maxSpans = 500_000
	// shortSpans is the length up to which a link's list does not count.
	shortSpans = 64
)

// Filter is where the firewall sends the traffic that outbound rules decide by name, and the log of its own decisions.
type Filter struct {
	DNS, HTTP, TLS netip.AddrPort
	// LogGroup is the NFLOG group. The prefix of each message is types.EgressAllowed or types.EgressDenied.
	LogGroup uint16
	// MeterGroup is a second NFLOG group, which gets only the allowed connections.
	MeterGroup uint16
}

// filter returns the node's Filter. Its address is in the first pair of the range, which no link has.
func (p plan) filter() Filter {
	const groups = 1 << 15 // other software uses low numbers
	a, group := p.guest(0), groups+uint16(crc32.ChecksumIEEE([]byte(p.name))%groups)
	return Filter{
		DNS: netip.AddrPortFrom(a, FilterDNSPort), HTTP: netip.AddrPortFrom(a, FilterHTTPPort), TLS: netip.AddrPortFrom(a, FilterTLSPort),
		LogGroup: group, MeterGroup: group ^ 1,
	}
}

// Filter returns where the egress filter must listen. Call RouteFilter before binding to these addresses.
func (m *Manager) Filter() Filter { return m.plan.filter() }

// RouteFilter makes the egress filter's address local to the host, until Purge.
func (m *Manager) RouteFilter() error {
	if err := m.wire.nl.RouteReplace(m.wire.filterRoute()); err != nil {
		return fmt.Errorf("add a local route for %s: %w", m.plan.guest(0), err)
	}
	return nil
}

func (w *wire) filterRoute() *netlink.Route {
	const loopback = 1 // its index in every namespace
	return &netlink.Route{
		LinkIndex: loopback, Dst: ipNet(w.plan.guest(0), 32), Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL, Scope: netlink.SCOPE_HOST, Protocol: routeProtocol,
	}
}

// permit is the firewall state of one link.
type permit struct {
	guest netip.Addr
	Policy
	// permitted are the addresses that Rules permit. named means that Rules have names.
	permitted []span
	digest    listDigest // of permitted
	named     bool
}

func (p *permit) exists() bool { return p.guest.IsValid() }

func newPermit(guest netip.Addr, p Policy) permit {
	if p.Rules == nil {
		return permit{guest: guest, Policy: p}
	}
	p.AllowInternet = false
	allow, named := parseSpans(p.Rules.Allowed())
	deny, _ := parseSpans(p.Rules.Deny)
	permitted := without([]span{{0, 1 << 32}}, without(deny, allow))
	return permit{guest: guest, Policy: p, permitted: permitted, digest: digestOf(permitted), named: named}
}

// parseSpans returns the spans of a list's addresses and ranges, and whether it has names.
func parseSpans(entries []string) (list []span, named bool) {
	list = make([]span, 0, len(entries))
	for _, entry := range entries {
		p, ok := types.ParseEgressRange(entry)
		if named = named || !ok; p.Addr().Is4() {
			list = append(list, spanOf(p))
		}
	}
	return merge(list), named
}

// checkSpans limits the long lists of all links together. Short ones are exempt, so that no sandbox can use up the room for ordinary rules.
// The caller holds mu.
func (f *firewall) checkSpans(link string, p *permit) error {
	total := len(p.permitted)
	if total <= max(shortSpans, len(f.permits[link].permitted)) {
		return nil
	}
	for other, q := range f.permits {
		if other != link && len(q.permitted) > shortSpans {
			total += len(q.permitted)
		}
	}
	if total > maxSpans {
		return errdefs.Exhaustedf("the outbound rules of this node's sandboxes would have %d address ranges: the limit is %d", total, maxSpans)
	}
	return nil
}

// checkEgress rejects outbound rules if the kernel has not accepted the chains for them. The link is closed in that case. The caller holds mu.
func (f *firewall) checkEgress(p *permit) error {
	if p.Rules.NeedFilter() && !f.rules.egress {
		return errdefs.Unavailablef("this host's kernel does not support outbound rules; run `modprobe -a nft_reject_inet nft_log nft_limit nft_nat`: %v",
			f.egressErr)
	}
	return nil
}

// syncLink adds the changes to a link's outbound access to a transaction. The zero permit has no elements. The caller holds mu.
func (f *firewall) syncLink(c *nftables.Conn, link string, before, now *permit) error {
	toggle := func(set string, was, is bool) error {
		switch {
		case is && !was:
			return c.SetAddElements(f.set(set), nameElements(link))
		case was && !is:
			return c.SetDeleteElements(f.set(set), nameElements(link))
		}
		return nil
	}
	err := errors.Join(toggle(setInternet, before.AllowInternet, now.AllowInternet), f.syncServices(c, before, now))
	if !f.rules.egress {
		return err
	}
	return errors.Join(err, toggle(setRuled, before.Rules != nil, now.Rules != nil), toggle(setNamed, before.named, now.named),
		toggle(setInjected, before.Rules.Injects(), now.Rules.Injects()), toggle(setProxied, before.Rules.HasProxy(), now.Rules.HasProxy()),
		toggle(setSealed, before.sealed(), now.sealed()), f.syncPermitted(c, link, before, now))
}

// addRuledLinks adds the links with outbound rules to a new table. The caller holds mu.
func (f *firewall) addRuledLinks(c *nftables.Conn) error {
	var errs []error
	for link, p := range f.permits {
		if p.Rules != nil {
			errs = append(errs, f.syncLink(c, link, &permit{}, &p))
		}
	}
	return errors.Join(errs...)
}
