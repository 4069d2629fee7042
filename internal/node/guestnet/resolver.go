package guestnet

import (
	"bytes"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	resolverFile = "/etc/resolv.conf"
	// upstreamFile lists the upstream servers of systemd-resolved's local stub.
	upstreamFile = "/run/systemd/resolve/resolv.conf"
	// resolverLimit is how many DNS servers a guest's C library uses.
	resolverLimit = 3
	// fileLimit is how much of a resolver file is read.
	fileLimit = 64 << 10
)

// Resolvers returns up to three of the host's DNS servers that guests can use. They must be IPv4 and not local, because guests cannot reach
// the host. If resolv.conf lists only a local stub, it uses the upstream servers of systemd-resolved. If there are none, it returns
// fallback.
func Resolvers(fallback []netip.Addr) []netip.Addr {
	for _, path := range []string{resolverFile, upstreamFile} {
		data, err := os.ReadFile(path) //nolint:gosec // one of two constants
		if err != nil {
			continue
		}
		listed := parseResolvers(data)
		if usable := usableResolvers(listed, localAmong(listed)); len(usable) > 0 {
			return usable
		}
	}
	return slices.Clone(fallback)
}

// parseResolvers reads the "nameserver" lines of a resolv.conf.
func parseResolvers(data []byte) []netip.Addr {
	var out []netip.Addr
	for line := range bytes.Lines(data[:min(len(data), fileLimit)]) {
		fields := strings.Fields(string(line))
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		if a, err := netip.ParseAddr(fields[1]); err == nil {
			out = append(out, a.Unmap())
		}
	}
	return out
}

// usableResolvers returns the servers that guests can reach.
func usableResolvers(all, local []netip.Addr) []netip.Addr {
	var out []netip.Addr
	for _, a := range all {
		unusable := !a.Is4() || a.IsLoopback() || a.IsUnspecified() || a.IsMulticast() || slices.Contains(local, a)
		if !unusable && !slices.Contains(out, a) && len(out) < resolverLimit {
			out = append(out, a)
		}
	}
	return out
}

// localAmong returns the addresses that belong to this host. Listing all of its addresses would take longer with each sandbox.
func localAmong(addrs []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool {
		routes, err := netlink.RouteGet(a.AsSlice())
		return err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL
	})
}
