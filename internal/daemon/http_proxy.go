package daemon

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	proxyLookupInterval = 10 * time.Second
	// proxyRetention is how long an address stays open after its last lookup. A DNS server may return another part of a pool each time.
	proxyRetention = time.Hour
)

// sandboxProxy keeps the addresses of sandbox-http-proxy open to guests. It is not safe for concurrent use.
type sandboxProxy struct {
	cfg     *config.Config
	network *guestnet.Manager
	log     *slog.Logger

	seen map[netip.AddrPort]time.Time
	open []netip.AddrPort
}

// run follows the proxy's name until ctx is done.
func (p *sandboxProxy) run(ctx context.Context) {
	for retry.Wait(ctx, proxyLookupInterval) {
		p.sync(ctx)
	}
}

func (p *sandboxProxy) sync(ctx context.Context) {
	addresses, err := p.lookup(ctx)
	if err == nil && !slices.Equal(addresses, p.open) {
		err = p.network.SetHTTPProxy(addresses)
	}
	if err == nil {
		p.open = addresses
	} else if ctx.Err() == nil {
		p.log.WarnContext(ctx, "cannot update the addresses of sandbox-http-proxy; retrying", slog.Any("err", err))
	}
}

// lookup returns the proxy's recent addresses in order, except those of guests and those that are always blocked.
func (p *sandboxProxy) lookup(ctx context.Context) ([]netip.AddrPort, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyLookupInterval)
	defer cancel()
	host, port := p.cfg.SandboxProxyAddress()
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip4", host)
	if err != nil {
		return nil, err
	}
	blocked := append(types.BlockedPrefixes(), p.cfg.Range(), p.cfg.Overlay())
	for _, a := range found {
		if !slices.ContainsFunc(blocked, func(b netip.Prefix) bool { return b.Contains(a.Unmap()) }) {
			p.seen[netip.AddrPortFrom(a.Unmap(), port)] = time.Now()
		}
	}
	maps.DeleteFunc(p.seen, func(_ netip.AddrPort, at time.Time) bool { return time.Since(at) > proxyRetention })
	return slices.SortedFunc(maps.Keys(p.seen), netip.AddrPort.Compare), nil
}
