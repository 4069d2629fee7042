package nodes

import (
	"context"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// upgradeCordonTTL covers a health check and a rollback with their default timeouts.
const upgradeCordonTTL = 15 * time.Minute

func cordonExpired(s *types.NodeSettings) bool {
	return s.Cordoned && s.Owner() == types.CordonUpgrade && s.Drain == nil && time.Since(s.CordonedAt) >= upgradeCordonTTL
}

// expireCordons uncordons the nodes that an upgrade has left cordoned, until ctx is done.
func (ns *Manager) expireCordons(ctx context.Context) {
	for retry.Wait(ctx, time.Minute) {
		for _, n := range ns.cluster.Nodes.List(time.Now()) {
			if !cordonExpired(&n.Settings) {
				continue
			}
			if _, err := ns.UpdateNode(ctx, string(n.ID), NodeChange{Cordoned: new(false)}); err != nil {
				ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "cannot end the cordon of an upgrade; retrying", cluster.NodeAttr(n.ID), cluster.ErrAttr(err))
			}
		}
	}
}
