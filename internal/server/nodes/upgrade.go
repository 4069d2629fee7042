package nodes

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// loadLevel reads the finished level. A cluster without nodes has no data of older releases, and starts at the newest level.
func (ns *Manager) loadLevel(ctx context.Context) error {
	if ns.store == nil {
		return nil
	}
	finished, err := ns.store.FinishedLevel(ctx)
	if err != nil {
		return fmt.Errorf("read the level of the last upgrade: %w", err)
	}
	if ns.cluster.SetFinished(finished); len(ns.cluster.Nodes.List(time.Now())) == 0 {
		return ns.FinishUpgrade(ctx)
	}
	return nil
}

// UpgradePending reports whether the cluster still writes only checkpoints that an older release can read.
func (ns *Manager) UpgradePending() bool {
	return ns.store != nil && !ns.cluster.Allows(types.FeatureIncrementalCheckpoints)
}

// FinishUpgrade enables the features that rule out a return to an older release. It returns ErrConflict while a node lacks them.
func (ns *Manager) FinishUpgrade(ctx context.Context) error {
	if ns.store == nil || ns.cluster.Level() >= types.ClusterLevel {
		return nil
	}
	if old := ns.cluster.Nodes.Below(types.ClusterLevel); len(old) > 0 {
		return errdefs.Conflictf("first upgrade or remove the nodes that run an earlier version: %.500s", strings.Join(old, ", "))
	}
	if err := ns.store.SetFinishedLevel(ctx, types.ClusterLevel); err != nil {
		return fmt.Errorf("store the level of the upgrade: %w", err)
	}
	ns.cluster.SetFinished(types.ClusterLevel)
	return nil
}
