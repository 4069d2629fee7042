package filter

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// dialTimeout limits the lookup and all connection attempts for one name.
	dialTimeout = 30 * time.Second
	// attemptTimeout limits an attempt if the name has further addresses.
	attemptTimeout = 3 * time.Second
)

var errBlocked = errors.New("the name leads to this host or to a blocked range")

// connect opens the session's upstream connection to an authorized name, and logs the result.
func (f *Filter) connect(ctx context.Context, s *session, name string) (*net.TCPConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var conn *net.TCPConn
	addresses, err := f.lookup(ctx, s.sandbox, name)
	if err == nil {
		conn, err = f.dial(ctx, addresses, s.port)
	}
	if err == nil && !s.attach(conn, name) {
		reset(conn)
		err = net.ErrClosed
	}
	e := s.entry()
	if errors.Is(err, errBlocked) {
		e.Verdict, e.Rule, e.Address = types.EgressDenied, "", addresses[0]
	}
	if err != nil {
		e.Reason = err.Error()
		s.sandbox.cache.delete(name) // the name may have new addresses
	}
	s.sandbox.log.Append(e)
	return conn, err
}

// dial connects to the first address that is reachable and not blocked.
func (f *Filter) dial(ctx context.Context, addresses []netip.Addr, port uint16) (*net.TCPConn, error) {
	blocked, err := slices.Concat(types.BlockedPrefixes(), f.currentSettings().Blocked), errBlocked
	for i, a := range addresses {
		if slices.ContainsFunc(blocked, func(p netip.Prefix) bool { return p.Contains(a) }) {
			continue
		}
		remote, routeErr := f.host.isRemote(a)
		if routeErr != nil {
			err = routeErr
		}
		if !remote {
			continue
		}
		var d net.Dialer
		if i < len(addresses)-1 {
			d.Timeout = attemptTimeout
		}
		var conn *net.TCPConn
		if conn, err = d.DialTCP(ctx, "tcp4", netip.AddrPort{}, netip.AddrPortFrom(a, port)); err == nil {
			return conn, nil
		}
		if op, ok := errors.AsType[*net.OpError](err); ok {
			err = fmt.Errorf("%s: %w", a, op.Err)
		}
	}
	return nil, err
}

// hostAddresses tells the host's own addresses from others. It asks the routing table, which also covers addresses that are local without
// being assigned to an interface, and is never out of date.
type hostAddresses struct {
	mu sync.Mutex // a handle serves one request at a time
	nl *netlink.Handle
}

func openHostAddresses() (*hostAddresses, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	return &hostAddresses{nl: nl}, nil
}

// isRemote reports whether packets to the address leave the host for a single destination.
func (h *hostAddresses) isRemote(a netip.Addr) (bool, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	routes, err := h.nl.RouteGet(a.AsSlice())
	if err != nil {
		return false, fmt.Errorf("%s: %w", a, err)
	}
	return len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST, nil
}

func (h *hostAddresses) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.nl.Close()
}
