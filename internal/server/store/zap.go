package store

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"         //nolint:depguard // etcd logs through zap alone; this file turns that into slog
	"go.uber.org/zap/zapcore" //nolint:depguard // as above
)

// quiet reports whether an etcd log line is expected noise: about client listeners, of which there are none; about the peer listener, which
// a shutdown closes; or about the schema version, which etcd cannot detect until its first snapshot.
func quiet(message string, fields []zapcore.Field) bool {
	if strings.HasPrefix(message, "Running http and grpc server on single port") {
		return true
	}
	serving := strings.HasPrefix(message, "setting up serving")
	schema := strings.EqualFold(message, "failed to detect schema version") || message == "failed to update storage version"
	return slices.ContainsFunc(fields, func(f zapcore.Field) bool {
		err, ok := f.Interface.(error)
		return ok && (serving && errors.Is(err, net.ErrClosed) || schema && strings.HasSuffix(err.Error(), "missing term information"))
	})
}

// aboutFailover reports whether an etcd log line only repeats that a server is unreachable or that the leader has changed. etcd's line "peer
// became inactive" and the events of the servers report that once.
func aboutFailover(message string) bool {
	return slices.ContainsFunc([]string{
		"lost TCP streaming connection", "closed TCP streaming connection", "failed to reach the peer URL", "failed to get version",
		"prober detected unhealthy status", "ignored out-of-date read index response", "waiting for ReadIndex response took too long",
		"dropped internal Raft message", "failed to publish local member",
	}, func(prefix string) bool { return strings.HasPrefix(message, prefix) })
}

// zapLogger returns a zap logger whose warnings and errors appear in log as "etcd" lines.
func zapLogger(log *slog.Logger) *zap.Logger {
	return zap.New(&slogCore{log: log}, zap.WithFatalHook(fatal{log}))
}

// fatal exits the process when etcd logs a fatal error, because its files may be inconsistent. The next start recovers them.
type fatal struct{ log *slog.Logger }

// OnWrite implements zapcore.CheckWriteHook.
func (f fatal) OnWrite(*zapcore.CheckedEntry, []zapcore.Field) {
	f.log.LogAttrs(context.Background(), slog.LevelError, "the cluster store failed and this process is exiting; see the previous log line. "+
		"If the disk is full, free some space and restart. No acknowledged write is lost, and sandboxes continue to run")
	os.Exit(1) //nolint:forbidigo // etcd cannot continue, and a panic would be less clear
}

// slogCore is a zapcore.Core that writes to slog.
type slogCore struct {
	log *slog.Logger
}

// Enabled implements zapcore.LevelEnabler.
func (*slogCore) Enabled(l zapcore.Level) bool { return l >= zapcore.WarnLevel }

// With implements zapcore.Core.
func (c *slogCore) With(fields []zapcore.Field) zapcore.Core {
	out := c.log
	for _, a := range attrs(fields) {
		out = out.With(a)
	}
	return &slogCore{log: out}
}

// Check implements zapcore.Core.
func (c *slogCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return ce.AddCore(e, c)
	}
	return ce
}

// Write implements zapcore.Core.
func (c *slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if quiet(e.Message, fields) {
		return nil
	}
	level := slog.LevelWarn
	if e.Level > zapcore.WarnLevel {
		level = slog.LevelError
	} else if aboutFailover(e.Message) {
		level = slog.LevelDebug
	}
	all := append([]slog.Attr{slog.String("detail", e.Message)}, attrs(fields)...)
	c.log.LogAttrs(context.Background(), level, "etcd", all...)
	return nil
}

// Sync implements zapcore.Core.
func (*slogCore) Sync() error { return nil }

// attrs turns zap fields into slog attributes with snake_case keys, in order of key.
func attrs(fields []zapcore.Field) []slog.Attr {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	out := make([]slog.Attr, 0, len(enc.Fields))
	for k, v := range enc.Fields {
		if k == "error" {
			k = "err"
		}
		out = append(out, slog.Any(strings.ReplaceAll(k, "-", "_"), v))
	}
	slices.SortFunc(out, func(a, b slog.Attr) int { return strings.Compare(a.Key, b.Key) })
	return out
}
