package membership

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// evictTimeout limits how long an evicted node may take to kill its sandboxes. An attacker may control it.
const evictTimeout = 10 * time.Second

// Evict removes a host from the cluster, even if it does not cooperate.
func (ms *Manager) Evict(ctx context.Context, m ClusterMember) error {
	if m.Role == types.RoleProxy {
		return ms.Remove(ctx, m.Member)
	}
	asked, cancel := context.WithTimeout(ctx, evictTimeout)
	defer cancel()
	if ms.admission.nodes.ExpelNode(asked, m.ID) == nil {
		return nil
	}
	n, err := ms.admission.nodes.GetNode(ctx, m.ID)
	if err != nil {
		return ms.Remove(ctx, m.Member)
	}
	return ms.admission.nodes.Evict(ctx, n, true, true)
}
