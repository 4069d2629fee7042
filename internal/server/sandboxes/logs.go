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

// MaxLogEntries is the maximum number of entries that one call returns.
const MaxLogEntries = 5000

// Logs returns up to limit log entries of a sandbox from start, oldest first. The log of an ended sandbox is available while its node
// retains it. The text of commands can contain secrets, so the entries have it only with commandText. Errors: ErrNotFound.
func (c *Manager) Logs(ctx context.Context, id types.SandboxID, start time.Time, limit int, commandText bool) ([]wire.LogEntry, error) {
	if limit < 1 || limit > MaxLogEntries {
		return nil, errdefs.Invalidf("limit %d: must be 1 to %d", limit, MaxLogEntries)
	}
	box, err := c.cluster.Locate(ctx, id)
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Call(ctx, c.cluster, box.NodeID, cluster.AgentClient.Logs, &agentv1.LogsRequest{
		Id: string(id), Start: wire.TimeToWire(start), Limit: int32(limit),
	})
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil, cluster.NotFound(id)
	}
	if err != nil {
		return nil, fmt.Errorf("get the log of sandbox %s: %w", id, err)
	}
	entries := wire.LogFromWire(resp.GetEntries())
	if !commandText {
		for _, e := range entries {
			delete(e.Fields, "cmd")
			delete(e.Fields, "args")
		}
	}
	return entries, nil
}
