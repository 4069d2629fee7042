package nodes

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// formatRelease is the first release that reads types.CheckpointFormat.
const formatRelease = "0.3.0"

// FormatRecords stores the cluster's checkpoint and image formats.
type FormatRecords interface {
	CheckpointFormat(ctx context.Context) (int64, error)
	SetCheckpointFormat(ctx context.Context, format int64) error
	ImageFormat(ctx context.Context) (int64, error)
	SetImageFormat(ctx context.Context, format int64) error
}

// format decides which formats nodes write. mu is locked before the node table.
type format struct {
	records FormatRecords

	mu sync.Mutex
	// stored rises only when an operator gives up the way back to an older release. inUse is 1 while a node of such a release is a member.
	stored, inUse int64
	// images is like inUse, for Cluster.ImageFormat. It is written under mu.
	images atomic.Int64
}

// loadFormat reads the format. A cluster without nodes has no checkpoints, and starts with the newest one.
func (ns *Manager) loadFormat(ctx context.Context) error {
	if ns.format.records == nil {
		return nil
	}
	stored, err := ns.format.records.CheckpointFormat(ctx)
	if err != nil {
		return fmt.Errorf("read the checkpoint format: %w", err)
	}
	images, err := ns.format.records.ImageFormat(ctx)
	if err != nil {
		return fmt.Errorf("read the image format: %w", err)
	}
	ns.cluster.ImageFormat.Store(images)
	if ns.updateFormat(stored); len(ns.cluster.Nodes.List(time.Now())) == 0 {
		return ns.FinishUpgrade(ctx)
	}
	return nil
}

// updateFormat raises the stored format to atLeast, and applies changes of the nodes.
func (ns *Manager) updateFormat(atLeast int64) {
	f := &ns.format
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stored = max(f.stored, atLeast)
	if f.inUse = f.stored; f.stored > 1 && len(ns.cluster.Nodes.OlderThan(formatRelease)) > 0 {
		f.inUse = 1
	}
	ns.cluster.Upgraded.Store(f.inUse >= types.CheckpointFormat)
	images := ns.cluster.ImageFormat.Load()
	if images > 1 && len(ns.cluster.Nodes.OlderThan(cluster.ImageFormatRelease)) > 0 {
		images = 1
	}
	f.images.Store(images)
}

// checkVersion refuses a new node that cannot fetch the cluster's images. A node that was downgraded stays, because it has sandboxes.
func (ns *Manager) checkVersion(n *types.Node) error {
	if _, known := ns.cluster.Nodes.Record(n.ID); known {
		return nil
	}
	return ns.cluster.CheckNewHost(n.Version)
}

// ImageFormat returns the newest format that the cluster's images may have.
func (ns *Manager) ImageFormat() int64 { return ns.cluster.ImageFormat.Load() }

func (f *format) current() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.inUse
}

// UpgradePending reports whether the cluster still writes only checkpoints that an older release can read.
func (ns *Manager) UpgradePending() bool {
	return ns.format.records != nil && ns.format.current() < types.CheckpointFormat
}

// FinishUpgrade lets nodes write the newest formats. It returns ErrConflict while a node cannot read them.
func (ns *Manager) FinishUpgrade(ctx context.Context) error {
	if ns.format.records == nil || !ns.UpgradePending() && ns.format.images.Load() >= types.ImageFormat {
		return nil
	}
	if old := ns.cluster.Nodes.OlderThan(cluster.ImageFormatRelease); len(old) > 0 {
		return errdefs.Conflictf("first upgrade or remove the nodes that run a version before %s: %.500s", cluster.ImageFormatRelease, strings.Join(old, ", "))
	}
	if err := ns.format.records.SetCheckpointFormat(ctx, types.CheckpointFormat); err != nil {
		return fmt.Errorf("store the checkpoint format: %w", err)
	}
	if err := ns.format.records.SetImageFormat(ctx, types.ImageFormat); err != nil {
		return fmt.Errorf("store the image format: %w", err)
	}
	ns.cluster.ImageFormat.Store(types.ImageFormat)
	ns.updateFormat(types.CheckpointFormat)
	return nil
}
