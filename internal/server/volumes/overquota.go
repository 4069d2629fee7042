package volumes

import (
	"context"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Pauser pauses sandboxes.
type Pauser interface {
	PauseFor(ctx context.Context, id types.SandboxID, cause types.Cause, reason string) (types.Sandbox, error)
}

// SetPauser sets what pauses the sandboxes that write past a disk quota. Call it before Run.
func (s *Manager) SetPauser(p Pauser) { s.pauser = p }

// exceedsQuota reports whether a volume has no size, and its project uses more than its disk quota.
func (s *Manager) exceedsQuota(v *types.Volume) bool {
	quota, used := s.cluster.Quotas.Of(v.Project)
	return isMeasured(s.cluster, v) && used.DiskBytes > quota.DiskBytes
}

// pauseWriters pauses the sandboxes that may write to a volume. Nothing else limits a volume without a size. If a pause fails, the next
// measurement that finds more files tries again.
func (s *Manager) pauseWriters(ctx context.Context, v *types.Volume) {
	for _, u := range s.users()[v.ID] {
		if u.ReadOnly || u.Paused {
			continue
		}
		if _, err := s.pauser.PauseFor(types.InProject(ctx, v.Project), u.Sandbox, types.CauseQuota, "its project is over its disk quota"); err != nil {
			s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox not paused at the disk quota", slog.String("sandbox_id", string(u.Sandbox)), cluster.ErrAttr(err))
			continue
		}
		s.emit(ctx, "volume_over_quota", v, "has grown past the project's disk quota, so sandbox "+string(u.Sandbox)+" was paused")
	}
}

// CheckResume returns ErrExhausted if a paused sandbox could write past its project's disk quota. An interrupted one is paused again
// only if its volume grows, like a running one.
func (s *Manager) CheckResume(box *types.Sandbox) error {
	if box.State != types.StatePaused || box.Interrupted || s.cfg.Records == nil {
		return nil
	}
	for _, m := range box.Volumes {
		if v, ok := s.cfg.Records.VolumeOf(m.Volume); ok && !m.ReadOnly && s.exceedsQuota(&v) {
			return errdefs.Exhaustedf("project %s is over its disk quota, and sandbox %s writes to volume %s, which has no size: free disk space in the project, or raise the quota",
				v.Project, box.ID, v.Name)
		}
	}
	return nil
}
