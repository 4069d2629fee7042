package nodes

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// FinishUpgrade stores that the cluster writes the newest formats. This release always writes them, and a server of the previous one does
// so from then on.
func (ns *Manager) FinishUpgrade(ctx context.Context) error {
	if ns.store == nil {
		return nil
	}
	if err := ns.store.RaiseFinishedLevel(ctx, types.ClusterLevel); err != nil {
		return fmt.Errorf("store the level of the upgrade: %w", err)
	}
	return nil
}
