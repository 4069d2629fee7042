package gvisor

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

const (
	// noticeFile is a FIFO in the guest's directory. The sentry also has it open for reading, so that it buffers notices while no daemon
	// runs.
	noticeFile = "notices"
	maxNotice  = 4 << 10
	// maxLogged limits the lines that one sentry adds to the daemon's log.
	maxLogged = 100
)

// noticeReader is the daemon's end.
type noticeReader struct {
	file  *os.File
	lines *bufio.Reader
	log   *slog.Logger
	// logged counts the problems of the disk.
	logged int
}

// createNoticePipe creates the FIFO of a new guest and returns the sentry's end.
func createNoticePipe(bundle string) (*os.File, error) {
	path := filepath.Join(bundle, noticeFile)
	if err := unix.Mkfifo(path, fileMode); err != nil {
		return nil, fmt.Errorf("create %s: %w", path, err)
	}
	return os.OpenFile(path, os.O_RDWR|unix.O_NONBLOCK, 0) //nolint:gosec // created above
}

// Killed implements engine.Engine.
func (e *Engine) Killed(ctx context.Context, id types.SandboxID) (engine.Killed, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Killed{}, err
	}
	g.noticing.Lock()
	defer g.noticing.Unlock()
	if g.notices == nil {
		f, err := os.OpenFile(filepath.Join(g.bundle, noticeFile), os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil { // also for a guest that an earlier release started
			return engine.Killed{}, engine.NotRunning(id)
		}
		g.notices = &noticeReader{file: f, lines: bufio.NewReaderSize(f, maxNotice), log: e.log.With(slog.String("sandbox_id", string(id)))}
	}
	k, err := g.notices.next(ctx)
	if err != nil {
		_ = g.notices.file.Close() // read-only
		g.notices = nil
	}
	if errors.Is(err, io.EOF) {
		return k, engine.NotRunning(id)
	}
	return k, err
}

// next returns the next kill, and logs the problems of the disk. It skips invalid lines, because the sentry is not trusted.
func (r *noticeReader) next(ctx context.Context) (engine.Killed, error) {
	stop := context.AfterFunc(ctx, func() { _ = r.file.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	for {
		line, err := r.lines.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			continue
		}
		if err != nil {
			return engine.Killed{}, errors.Join(ctx.Err(), err)
		}
		var n sentryproto.Notice
		switch {
		case json.Unmarshal(line, &n) != nil:
		case n.PID > 0 || n.Exhausted:
			n.Name = sentryproto.OneLine([]byte(n.Name))
			return n.Killed, nil
		case n.Disk != "" && r.logged < maxLogged:
			r.logged++
			r.log.LogAttrs(ctx, slog.LevelError, "sandbox reports a disk error", slog.String("err", sentryproto.OneLine([]byte(n.Disk))))
		}
	}
}
