package volumes

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// measureTick is how often the server looks for volumes that are due.
	measureTick = 5 * time.Second
	// measureEvery is the minimum interval for one volume. One with many files is measured for at most 1/measureShare of the time.
	measureEvery   = time.Minute
	measureShare   = 20
	measureTimeout = 10 * time.Minute
)

// measurements has the volumes without a size in projects with a disk quota. They predate the quota, and count with the size of their files.
type measurements struct {
	// mu is acquired before the quota's lock.
	mu   sync.Mutex
	byID map[types.VolumeID]measurement
}

type measurement struct {
	project types.Project
	// bytes are charged to the project.
	bytes int64
	// known means that a measurement has succeeded.
	known bool
	// uploaded is the running total of all uploads.
	uploaded int64
	due      time.Time
}

// isMeasured reports whether a volume counts with the size of its files.
func isMeasured(cl *cluster.Cluster, v *types.Volume) bool {
	if v.SizeBytes > 0 || v.Driver == types.StorageHost {
		return false
	}
	quota, _ := cl.Quotas.Of(v.Project)
	return quota.DiskBytes > 0
}

// runMeasurements measures one volume at a time until ctx is done.
func (s *Manager) runMeasurements(ctx context.Context) {
	for s.cfg.Records != nil && retry.Wait(ctx, measureTick) {
		s.releaseMeasurements()
		for _, v := range s.cfg.Records.Volumes() {
			if !isMeasured(s.cluster, &v) || v.Removing || !s.cluster.Nodes.IsReporting(v.Node) || ctx.Err() != nil {
				continue
			}
			if grown := s.measure(ctx, &v); grown && s.exceedsQuota(&v) {
				s.pauseWriters(ctx, &v)
			}
		}
	}
}

// measure updates a volume's charge if that is due, and reports whether the volume has grown. After a failure, the previous charge remains.
func (s *Manager) measure(ctx context.Context, v *types.Volume) (grown bool) {
	s.measured.mu.Lock()
	before := s.measured.byID[v.ID]
	s.measured.mu.Unlock()
	begin := time.Now()
	agent, err := s.cluster.Agent(v.Node)
	if begin.Before(before.due) || err != nil {
		return false
	}
	call, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	resp, err := agent.MeasureVolume(call, &agentv1.MeasureVolumeRequest{VolumeId: string(v.ID)})
	if err != nil && ctx.Err() == nil {
		s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "volume not measured for its quota", slog.String("volume_id", string(v.ID)), cluster.ErrAttr(err))
	}
	s.measured.mu.Lock()
	defer s.measured.mu.Unlock()
	m := s.measured.byID[v.ID]
	m.project, m.due = v.Project, time.Now().Add(max(measureEvery, measureShare*time.Since(begin)))
	if err == nil {
		used := max(0, resp.GetUsedBytes()) + max(0, m.uploaded-before.uploaded) // the node may have missed concurrent uploads
		s.cluster.Quotas.ForceChargeDisk(v.Project, used-m.bytes)
		grown, m.bytes, m.known = m.known && used > m.bytes, used, true
	}
	s.measured.byID[v.ID] = m
	return grown
}

// addUpload leaves an upload's bytes, which are already charged, in the quota until the volume's next measurement.
func (s *Manager) addUpload(v *types.Volume, bytes int64) {
	s.measured.mu.Lock()
	defer s.measured.mu.Unlock()
	m := s.measured.byID[v.ID]
	m.project, m.bytes, m.uploaded = v.Project, m.bytes+bytes, m.uploaded+bytes
	s.measured.byID[v.ID] = m
}

// releaseMeasurements refunds the volumes that were removed, have been given a size, or are no longer under a quota.
func (s *Manager) releaseMeasurements() {
	s.measured.mu.Lock()
	defer s.measured.mu.Unlock()
	maps.DeleteFunc(s.measured.byID, func(id types.VolumeID, m measurement) bool {
		if v, ok := s.cfg.Records.VolumeOf(id); ok && isMeasured(s.cluster, &v) {
			return false
		}
		s.cluster.Quotas.RefundDisk(m.project, m.bytes)
		return true
	})
}
