package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Sample is a sandbox's resource usage at one time.
type Sample struct {
	Time     time.Time
	CPUCount int64
	// CPUUsedPercent is relative to one CPU: 200 means two busy CPUs.
	CPUUsedPercent   float64
	CPUWaitedSeconds float64
	MemoryUsedBytes  int64
	MemoryTotalBytes int64
	MemoryCacheBytes int64
	DiskUsedBytes    int64
	DiskTotalBytes   int64
}

// Metrics returns a sandbox's samples from start to end, oldest first. A zero time sets no limit. Errors: ErrNotFound.
func (c *Manager) Metrics(ctx context.Context, id types.SandboxID, start, end time.Time) ([]Sample, error) {
	if !start.IsZero() && !end.IsZero() && end.Before(start) {
		return nil, errdefs.Invalidf("end %s is before start %s", end.UTC().Format(time.RFC3339), start.UTC().Format(time.RFC3339))
	}
	box, err := c.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Call(ctx, c.cluster, box.NodeID, cluster.AgentClient.Metrics, &agentv1.MetricsRequest{Id: string(id), Start: wire.TimeToWire(start), End: wire.TimeToWire(end)})
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return nil, cluster.NotFound(id)
	case errors.Is(err, errdefs.ErrConflict): // a paused sandbox uses nothing
		return []Sample{}, nil
	case err != nil:
		return nil, fmt.Errorf("get the metrics of sandbox %s: %w", id, err)
	}
	out := make([]Sample, 0, len(resp.GetSamples()))
	for _, s := range resp.GetSamples() {
		out = append(out, Sample{
			Time: wire.TimeFromWire(s.GetTime()), CPUCount: s.GetCpuCount(), CPUUsedPercent: s.GetCpuUsedPercent(), CPUWaitedSeconds: s.GetCpuWaitedSeconds(),
			MemoryUsedBytes: s.GetMemoryUsedBytes(), MemoryTotalBytes: s.GetMemoryTotalBytes(),
			MemoryCacheBytes: s.GetMemoryCacheBytes(), DiskUsedBytes: s.GetDiskUsedBytes(), DiskTotalBytes: s.GetDiskTotalBytes(),
		})
	}
	return out, nil
}
