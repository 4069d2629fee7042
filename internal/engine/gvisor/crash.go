package gvisor

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// panicFile is the standard error of a sentry, in its guest's directory.
	panicFile    = "panic.log"
	maxPanicText = 200

	// crashDir, below Config.Root, has the start of the last such files. A trace starts with the goroutine that failed.
	crashDir       = "crash-traces" // not a valid sandbox ID
	maxCrashes     = 20
	maxTraceBytes  = 1 << 20
	maxLoggedTrace = 4 << 10
)

// readPanicLog returns the start of a sentry's panic log.
func readPanicLog(bundle string, limit int64) []byte {
	f, err := os.Open(filepath.Join(bundle, panicFile)) //nolint:gosec // in the engine's own directory
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()               // read-only
	raw, _ := io.ReadAll(io.LimitReader(f, limit)) // a partial read is still useful
	return raw
}

// panicText returns the first line of a sentry's panic log.
func panicText(bundle string) string { return sentryproto.OneLine(readPanicLog(bundle, maxPanicText)) }

// failure retains the trace of a sentry that has failed, and returns a message for users. It returns "" if the sentry has printed nothing.
// crashed means that it has panicked, which is a bug. The runtime's other errors can be due to a shortage.
func (e *Engine) failure(id types.SandboxID) (reason string, crashed bool) {
	text := panicText(e.bundle(id))
	if text == "" {
		return "", false
	}
	trace := readPanicLog(e.bundle(id), maxTraceBytes)
	path, err := retainTrace(filepath.Join(e.cfg.Root, crashDir), id, trace)
	e.log.LogAttrs(context.Background(), slog.LevelError, "sentry failed", slog.String("sandbox_id", string(id)), slog.String("path", path),
		slog.String("trace", string(trace[:min(len(trace), maxLoggedTrace)])), slog.Any("err", err))
	if reason = "the sentry failed: " + text; path != "" {
		reason += "; its node has the trace in " + path
	}
	return reason, bytes.HasPrefix(trace, []byte("panic: "))
}

// retainTrace adds a file to dir, and deletes the oldest ones. It returns the path if it has written the file.
func retainTrace(dir string, id types.SandboxID, trace []byte) (string, error) {
	if err := os.MkdirAll(dir, dirMode); err != nil {
		return "", err
	}
	path := filepath.Join(dir, time.Now().UTC().Format("20060102T150405.000")+"-"+string(id)+".log")
	files, err := os.ReadDir(dir) // sorted by name, and so by time
	for _, f := range files[:max(0, len(files)+1-maxCrashes)] {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, f.Name())))
	}
	if writeErr := durable.Write(path, trace, fileMode); writeErr != nil {
		return "", errors.Join(err, writeErr)
	}
	return path, err
}
