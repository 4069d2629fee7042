package daemon

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const resolverPollInterval = time.Second

// followResolvers passes changes of the host's DNS servers on to the node's guests, until ctx is done.
func (n *nodeRole) followResolvers(ctx context.Context) {
	last := n.network.Resolvers()
	for retry.Wait(ctx, resolverPollInterval) {
		servers := resolvers(n.host.cfg)
		// A file that is being rewritten is briefly empty, which must not send queries to public servers.
		unconfirmed := slices.Equal(servers, fallbackResolvers()) && !slices.Equal(servers, last)
		if last = servers; unconfirmed || slices.Equal(servers, n.network.Resolvers()) {
			continue
		}
		if err := n.network.SetResolvers(ctx, servers); err != nil {
			n.host.log.WarnContext(ctx, "cannot change the name servers of sandboxes; retrying", slog.Any("err", err))
			continue
		}
		n.host.log.InfoContext(ctx, "name servers changed", slog.Any("servers", servers))
	}
}
