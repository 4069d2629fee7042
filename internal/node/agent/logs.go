package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Limits of a log response. Guest output is untrusted.
const (
	logsTimeout   = 2 * time.Second
	defaultLogs   = 1000
	maxLogs       = 5000
	maxLogText    = 8 << 10
	maxLogFields  = 32
	loggerOfNode  = "node"
	loggerOfGuest = "guest"
)

// parseGuestLogs parses the guest agent's log.
func parseGuestLogs(data []byte) ([]wire.LogEntry, error) {
	var entries []wire.LogEntry
	if err := json.Unmarshal(data, &entries); err != nil {
		return nil, fmt.Errorf("parse the guest agent's log: %w", err)
	}
	if len(entries) > maxLogs {
		entries = entries[len(entries)-maxLogs:]
	}
	for i := range entries {
		cleanLog(&entries[i])
	}
	return entries, nil
}

// cleanLog truncates an entry and normalizes its level and time.
func cleanLog(e *wire.LogEntry) {
	switch e.Level {
	case "debug", "info", "warn", "error":
	default:
		e.Level = "info"
	}
	if e.Time = e.Time.UTC(); e.Time.Year() < 1970 || e.Time.Year() > 9999 {
		e.Time = time.Unix(0, 0).UTC()
	}
	if e.Logger = wire.Clip(e.Logger, 64); e.Logger == "" {
		e.Logger = loggerOfGuest
	}
	e.Message = wire.Clip(e.Message, maxLogText)
	fields := make(map[string]string, min(len(e.Fields), maxLogFields))
	for k, v := range e.Fields {
		if len(fields) == maxLogFields {
			break
		}
		fields[wire.Clip(k, 64)] = wire.Clip(v, maxLogText)
	}
	e.Fields = fields
}

// Logs returns a sandbox's lifecycle events and its guest agent's log, oldest first.
func (a *Agent) Logs(ctx context.Context, req *agentv1.LogsRequest) (*agentv1.LogsResponse, error) {
	in, err := a.visible(req.GetId())
	if err != nil {
		return nil, err
	}
	limit := int(req.GetLimit())
	if limit < 0 || limit > maxLogs {
		return nil, errdefs.Invalidf("limit of %d log entries: expected 1 to %d, or 0 for %d", limit, maxLogs, defaultLogs)
	}
	orDefault(&limit, defaultLogs)
	start := wire.TimeFromWire(req.GetStart())
	r := in.record()
	var entries []wire.LogEntry
	for _, l := range r.Lines {
		entries = append(entries, wire.LogEntry{Time: l.Time, Level: l.Level, Logger: loggerOfNode, Message: l.Message})
	}
	if r.State == types.StateRunning && !r.Frozen() {
		gctx, cancel := context.WithTimeout(ctx, logsTimeout)
		defer cancel()
		more, err := a.guests.guestLogs(gctx, in, start)
		if err != nil {
			a.log.DebugContext(ctx, "guest agent log not read", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		}
		entries = append(entries, more...)
	}
	entries = slices.DeleteFunc(entries, func(e wire.LogEntry) bool { return e.Time.Before(start) })
	slices.SortStableFunc(entries, func(x, y wire.LogEntry) int { return x.Time.Compare(y.Time) })
	entries = entries[:min(limit, len(entries))]
	return &agentv1.LogsResponse{Entries: wire.LogToWire(entries)}, nil
}
