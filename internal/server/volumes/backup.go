package volumes

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// backupKey returns the key that encrypts a volume's backups. It is derived from the ID and the server's secret, so reading a backup
// requires the server's store.
func (s *Manager) backupKey(id types.VolumeID) []byte {
	if len(s.cfg.Secret) == 0 {
		return nil
	}
	mac := hmac.New(sha256.New, s.cfg.Secret)
	_, _ = mac.Write([]byte("volume-copies:" + string(id))) // a hash never fails
	return mac.Sum(nil)
}

// reports queues the nodes' backup reports for Run.
type reports struct {
	mu   sync.Mutex
	wake chan struct{}
	all  []report
	// applying has a lock for each volume whose report is being applied.
	applying keylock.Set[types.VolumeID]
}

type report struct {
	node types.NodeID
	copy *nodev1.VolumeCopy
}

// QueueBackupReports queues a node's backup reports for Run.
func (s *Manager) QueueBackupReports(node types.NodeID, copies []*nodev1.VolumeCopy) {
	if len(copies) == 0 || s.cfg.Records == nil {
		return
	}
	s.reports.mu.Lock()
	for _, c := range copies {
		s.reports.all = append(s.reports.all, report{node, c})
	}
	s.reports.mu.Unlock()
	s.wake()
}

// wake makes Run check for work.
func (s *Manager) wake() {
	select {
	case s.reports.wake <- struct{}{}:
	default:
	}
}

// Run processes backup reports and unconfirmed moves, measures volumes for quotas, and follows the own NFS server until ctx is canceled.
func (s *Manager) Run(ctx context.Context) {
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { s.followOwnNFS(ctx) })
	loops.Go(func() { s.runMeasurements(ctx) })
	for {
		s.reports.mu.Lock()
		all := s.reports.all
		s.reports.all = nil
		s.reports.mu.Unlock()
		for _, r := range all {
			if err := s.RecordBackup(ctx, r.node, r.copy); err != nil && ctx.Err() == nil { // the next backup is reported again
				s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "volume backup status not recorded", cluster.NodeAttr(r.node), slog.String("volume_id", r.copy.GetVolumeId()), cluster.ErrAttr(err))
			}
		}
		var again <-chan time.Time
		if !s.resolveMoves(ctx) {
			again = time.After(time.Second)
		}
		select {
		case <-ctx.Done():
			return
		case <-again:
		case <-s.reports.wake:
		}
	}
}

// RecordBackup records a node's report of a volume's backup. If the volume now belongs to another node, the reporting node is told to set its
// files aside. If the node has an outdated generation, it is sent the current one.
func (s *Manager) RecordBackup(ctx context.Context, node types.NodeID, c *nodev1.VolumeCopy) error {
	release, err := s.reports.applying.Acquire(ctx, types.VolumeID(c.GetVolumeId()))
	if err != nil {
		return errdefs.Unavailablef("timed out waiting for a backup report of volume %s", c.GetVolumeId())
	}
	defer release()
	if s.isLocked(types.VolumeID(c.GetVolumeId())) { // the volume's node may be changing
		return nil
	}
	v, ok := s.cfg.Records.VolumeOf(types.VolumeID(c.GetVolumeId()))
	switch {
	case !ok || v.Removing:
		return nil
	case s.cluster.Restoring.Load() && (v.Node != node || c.GetGeneration() > v.Generation): // Reconcile corrects the record
		return nil
	case v.Node != node:
		return s.call(ctx, node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
			_, err := agent.ReleaseVolume(ctx, &agentv1.ReleaseVolumeRequest{VolumeId: string(v.ID)})
			return err
		})
	case c.GetGeneration() < v.Generation:
		return s.put(ctx, node, &v, true)
	}
	_, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error {
		if v.Node == node && v.Generation == c.GetGeneration() {
			if v.CopyError = c.GetError(); c.GetTime() != nil {
				v.CopiedAt = wire.TimeFromWire(c.GetTime())
			}
		}
		return nil
	})
	return err
}

// awaitReport waits for the backup report that is being applied to a volume. Its command could otherwise reach the volume's next node
// after the files. The caller holds the exclusive lock, so later reports are ignored.
func (s *Manager) awaitReport(ctx context.Context, v *types.Volume) error {
	release, err := s.reports.applying.Acquire(ctx, v.ID)
	if err != nil {
		return errdefs.Unavailablef("timed out waiting for a backup report of volume %s", v.Name)
	}
	release()
	return nil
}

// isLocked reports whether a request holds the exclusive lock on a volume.
func (s *Manager) isLocked(id types.VolumeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.claims {
		if c.volume == id && c.use == exclusive {
			return true
		}
	}
	return false
}

// Recover restores a volume whose node is lost on another node, from the latest backup. Sandboxes that mounted it are killed when their
// node returns. Data written after the backup is set aside on that node.
// Errors: ErrNotFound, ErrUnsupported for a class without backups, ErrConflict if there is no backup or the node is not lost.
func (s *Manager) Recover(ctx context.Context, ref string) (Volume, error) {
	v, err := s.GetRecord(ctx, ref)
	if err == nil {
		err = s.cluster.AwaitNode(ctx, v.Node)
	}
	if err != nil {
		return Volume{}, err
	}
	fleet := s.cluster.Nodes
	switch {
	case v.Driver != types.StorageBucket:
		return Volume{}, errdefs.Unsupportedf("volume %s has class %s, which has no backups to recover from", v.Name, v.Class)
	case v.Removing:
		return Volume{}, errdefs.Conflictf("volume %s is being removed", v.Name)
	case fleet.Has(v.Node) && !fleet.IsDown(v.Node):
		return Volume{}, errdefs.Conflictf("volume %s is on node %s, which is not lost: there is nothing to recover", v.Name, fleet.NameOf(v.Node))
	case v.CopiedAt.IsZero():
		return Volume{}, errdefs.Conflictf("volume %s has no backup yet: its files are only on node %s", v.Name, fleet.NameOf(v.Node))
	}
	release, err := s.claimLost(&v)
	if err != nil {
		return Volume{}, err
	}
	defer release()
	if err := s.recover(ctx, &v); err != nil {
		return Volume{}, fmt.Errorf("recover volume %s: %w", v.Name, err)
	}
	return s.Get(ctx, string(v.ID))
}

// claimLost locks a volume exclusively, ignoring the sandboxes of its lost node.
func (s *Manager) claimLost(v *types.Volume) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := types.VolumeMount{Volume: v.ID, Name: v.Name, Shared: v.Shared}
	if err := s.checkFree(&m, exclusive, nil, time.Now()); err != nil {
		return nil, err
	}
	return s.claim(v.ID, exclusive), nil
}

// recover restores the volume under a new generation, which invalidates anything that an interrupted attempt left behind.
func (s *Manager) recover(ctx context.Context, v *types.Volume) error {
	if err := s.awaitReport(ctx, v); err != nil {
		return err
	}
	next, err := s.cfg.Records.UpdateVolume(ctx, *v, func(v *types.Volume) error { v.Generation++; return nil })
	if err != nil {
		return err
	}
	d := s.cluster.Nodes.PlaceAmong(scheduler.Request{Project: v.Project, Key: string(v.ID)}, time.Now(), func(n types.Node) bool { return n.ID != v.Node })
	if len(d.Candidates) == 0 {
		return cluster.PlacementError(d)
	}
	var failed error
	for _, node := range d.Candidates {
		at, err := s.recoverAt(ctx, &next, node)
		if err == nil {
			return s.commitRecovery(ctx, next, node, at)
		}
		if failed = errors.Join(failed, err); ctx.Err() != nil {
			break
		}
	}
	return failed
}

func (s *Manager) recoverAt(ctx context.Context, v *types.Volume, node types.NodeID) (time.Time, error) {
	agent, err := s.cluster.Agent(node)
	if err != nil {
		return time.Time{}, err
	}
	within, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	resp, err := agent.PutVolume(within, &agentv1.PutVolumeRequest{Volume: s.toWire(v), Made: true, Recover: true})
	if err = wire.FromNode(node, err); err != nil {
		return time.Time{}, err
	}
	return wire.TimeFromWire(resp.GetCopiedAt()), nil
}

// commitRecovery schedules a kill for the sandboxes that mounted the volume on the lost node, and records the new node.
func (s *Manager) commitRecovery(ctx context.Context, v types.Volume, node types.NodeID, at time.Time) error {
	for _, u := range s.users()[v.ID] {
		if box, ok := s.cluster.Index.Get(u.Sandbox); ok {
			if err := s.cluster.KillLater(ctx, box); err != nil {
				return err
			}
		}
	}
	next, err := s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error {
		v.Node, v.CopiedAt, v.CopyError = node, at, ""
		return nil
	})
	if err != nil {
		return err
	}
	s.emit(ctx, "volume_recovered", &next, "recovered from its backup of "+at.Format(time.RFC3339))
	return nil
}
