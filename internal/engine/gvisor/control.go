package gvisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Stop implements engine.Engine.
func (e *Engine) Stop(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	switch {
	case errors.Is(err, errdefs.ErrInvalid):
		return err
	case err == nil:
		if err := e.kill(ctx, g); err != nil {
			return fmt.Errorf("stop %s: %w", id, err)
		}
	}
	if err := e.cleanUp(ctx, id); err != nil {
		return fmt.Errorf("stop %s: %w", id, err)
	}
	e.guests.Remove(id, g)
	return nil
}

// kill kills a guest's sentry, waits for it to exit and records the exit for Wait.
func (e *Engine) kill(ctx context.Context, g *guest) error {
	if g.running() {
		g.mu.Lock()
		g.stopped = true
		g.mu.Unlock()
		if err := g.proc.Kill(); err != nil && !errors.Is(err, os.ErrClosed) {
			return fmt.Errorf("kill process %d: %w", g.proc.PID, err)
		}
		if err := g.proc.Wait(ctx); err != nil {
			return fmt.Errorf("wait for process %d: %w", g.proc.PID, err)
		}
	}
	g.finish(e)
	e.restoreLimit(ctx, g) // releases its reservations, and waits for an attempt in flight
	return nil
}

// cleanUp removes whatever exists of a guest: its processes, cgroup and files. The runtime directory goes last, because List finds guests by
// it.
func (e *Engine) cleanUp(ctx context.Context, id types.SandboxID) error {
	bundle := e.bundle(id)
	pids := append(e.cgroups.PIDs(id), recordedServers(bundle)...)
	if !engine.HasRecord(bundle) {
		if _, err := os.Stat(bundle); err == nil { // an incomplete start: no record names its process
			pids = append(pids, findSentries(bundle)...)
			e.log.LogAttrs(ctx, slog.LevelInfo, "cleaning up an incomplete start",
				slog.String("sandbox_id", string(id)), slog.Int("processes", len(pids)))
		}
	}
	slices.Sort(pids)
	if err := killAll(ctx, slices.Compact(pids), e.launcher); err != nil {
		return err
	}
	if err := e.cgroups.Delete(ctx, id); err != nil {
		return err
	}
	if err := os.Remove(e.socket(id)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove control socket: %w", err)
	}
	return engine.RemoveGuestDir(bundle)
}

// List implements engine.Engine.
func (e *Engine) List(ctx context.Context) ([]engine.Guest, error) {
	return e.guests.List(ctx, (*guest).pid)
}

// Wait implements engine.Engine.
func (e *Engine) Wait(ctx context.Context, id types.SandboxID) (engine.Exit, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Exit{}, err
	}
	if g.proc != nil {
		if err := g.proc.Wait(ctx); err != nil {
			return engine.Exit{}, fmt.Errorf("wait for %s: %w", id, err)
		}
	}
	return g.finish(e), nil
}

// Stats implements engine.Engine.
func (e *Engine) Stats(ctx context.Context, id types.SandboxID) (engine.Stats, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Stats{}, err
	}
	if !e.cgroups.Waiting(id) { // the call would take a turn, and a waiting guest hardly changes
		g.lastMapped.Store(e.mappedBytes(ctx, g))
	}
	u := e.cgroups.Usage(id)
	return engine.Stats{
		Time: time.Now(), CPUTime: u.CPU, Guest: u.Inode, MemoryBytes: u.MemoryBytes, CacheBytes: u.CacheBytes, DiskBytes: g.diskBytes(),
		MappedBytes: g.lastMapped.Load(),
	}, nil
}

// diskBytes returns the disk space of the guest's writes. It is 0 after the guest has exited, because the file has no name.
func (g *guest) diskBytes() int64 {
	if g.proc == nil {
		return 0
	}
	dir := filepath.Join("/proc", strconv.Itoa(g.proc.PID), "fd")
	g.mu.Lock()
	fd := g.diskFD
	g.mu.Unlock()
	if fd >= 0 {
		if n, ok := g.blocks(filepath.Join(dir, strconv.Itoa(fd))); ok {
			return n
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, entry := range entries {
		n, ok := g.blocks(filepath.Join(dir, entry.Name()))
		if !ok {
			continue
		}
		if fd, err := strconv.Atoi(entry.Name()); err == nil {
			g.mu.Lock()
			g.diskFD = fd
			g.mu.Unlock()
		}
		return n
	}
	return 0
}

// blocks returns the disk space of the file at path, if that file is the guest's disk.
func (g *guest) blocks(path string) (int64, bool) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil || st.Dev != g.rec.Device || st.Ino != g.rec.Inode {
		return 0, false
	}
	const blockSize = 512 // the unit of st_blocks
	return st.Blocks * blockSize, true
}
