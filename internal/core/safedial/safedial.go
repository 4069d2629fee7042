// Package safedial prevents server-side request forgery. It restricts the addresses that the daemon connects to on behalf of a caller, such
// as a registry or a webhook URL.
//
// It checks the IP address at dial time, so neither DNS nor a redirect can bypass it. Callers decide who is exempt. Rules are immutable and
// safe for concurrent use, and the package starts no goroutines.
package safedial

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Rules define the blocked addresses. The zero value blocks this host and the addresses that no sandbox may reach.
type Rules struct {
	// Denied are additional blocked ranges. If there are any, the private IPv6 ranges are blocked too.
	Denied []netip.Prefix
	// Guests are the ranges of sandboxes and VMs. They are blocked regardless of Denied.
	Guests []netip.Prefix
	// Allowed are hosts, as HOST or HOST:PORT, that are exempt from all rules.
	Allowed []string
}

// Guard restricts a transport to the addresses that the rules allow. An HTTP proxy configured on the transport may have any address, but
// receives no requests for blocked hosts. Blocked requests fail with ErrDenied.
func (r Rules) Guard(t *http.Transport, timeout time.Duration) {
	var proxies sync.Map
	if choose := t.Proxy; choose != nil {
		t.Proxy = func(req *http.Request) (*url.URL, error) {
			proxy, err := choose(req)
			if proxy == nil || err != nil {
				return proxy, err
			}
			if err := r.checkHost(req.Context(), req.URL); err != nil {
				return nil, err
			}
			proxies.Store(hostPort(proxy), true)
			return proxy, nil
		}
	}
	anywhere := &net.Dialer{Timeout: timeout}
	guarded := &net.Dialer{Timeout: timeout, Control: func(_, address string, _ syscall.RawConn) error { return r.check(address) }}
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if _, ours := proxies.Load(address); ours || r.allows(address) {
			return anywhere.DialContext(ctx, network, address)
		}
		conn, err := guarded.DialContext(ctx, network, address)
		if errors.Is(err, errdefs.ErrDenied) {
			return nil, blockedError(address)
		}
		return conn, err
	}
}

func blockedError(address string) error {
	return errdefs.Deniedf("%s is on this host or in a network that is closed to this caller: send the request as a cluster administrator, "+
		"or add the host to the setting outbound-hosts", address)
}

// Check rejects a URL whose host currently resolves to a blocked address. Guard checks again at dial time.
func (r Rules) Check(ctx context.Context, u *url.URL) error { return r.checkHost(ctx, u) }

// checkHost resolves the URL's host locally and checks its addresses.
func (r Rules) checkHost(ctx context.Context, u *url.URL) error {
	address := hostPort(u)
	if r.allows(address) {
		return nil
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", u.Hostname())
	if err != nil {
		return nil //nolint:nilerr // only the proxy may be able to resolve the name
	}
	if slices.ContainsFunc(found, r.Blocks) {
		return blockedError(address)
	}
	return nil
}

// hostPort returns the address that a transport dials for a URL.
func hostPort(u *url.URL) string {
	port := u.Port()
	switch {
	case port != "":
	case u.Scheme == "https":
		port = "443"
	case strings.HasPrefix(u.Scheme, "socks5"):
		port = "1080"
	default:
		port = "80"
	}
	return net.JoinHostPort(u.Hostname(), port)
}

// allows reports whether the address's host is in Allowed.
func (r Rules) allows(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && slices.ContainsFunc(r.Allowed, func(a string) bool {
		return strings.EqualFold(a, address) || strings.EqualFold(strings.Trim(a, "[]"), host)
	})
}

// check rejects a blocked IP:PORT just before it is dialed.
func (r Rules) check(address string) error {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("address %q: %w", address, err)
	}
	if r.Blocks(at.Addr()) {
		return errdefs.Deniedf("%s", at)
	}
	return nil
}

// nat64 returns the IPv6 range that embeds IPv4 addresses (RFC 6052).
func nat64() netip.Prefix { return netip.MustParsePrefix("64:ff9b::/96") }

// Blocks reports whether an address is blocked. It ignores Allowed.
func (r Rules) Blocks(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if nat64().Contains(a) {
		whole := a.As16()
		a = netip.AddrFrom4([4]byte(whole[12:]))
	}
	switch {
	case a.IsLoopback(), a.IsUnspecified(), a.IsLinkLocalUnicast(), a.IsMulticast():
		return true
	case a.Is6() && a.IsPrivate() && len(r.Denied) > 0:
		return true
	}
	return slices.ContainsFunc(slices.Concat(types.BlockedPrefixes(), r.Guests, r.Denied), func(p netip.Prefix) bool { return p.Contains(a) }) || own(a)
}

// own reports whether an address belongs to this host.
func own(a netip.Addr) bool {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return true // fail closed
	}
	return slices.ContainsFunc(all, func(of net.Addr) bool {
		p, err := netip.ParsePrefix(of.String())
		return err == nil && p.Addr().Unmap().WithZone("") == a
	})
}
