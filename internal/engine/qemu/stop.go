package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
)

// Stop implements engine.Engine.
func (e *Engine) Stop(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if errors.Is(err, errdefs.ErrInvalid) {
		return err
	}
	if err == nil {
		err = g.kill(ctx)
	} else {
		err = nil // still clean up whatever exists
	}
	if err == nil {
		err = e.cleanUp(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("stop %s: %w", id, err)
	}
	e.guests.Remove(id, g)
	return nil
}

// kill kills a guest's QEMU and waits until the exit is recorded.
func (g *guest) kill(ctx context.Context) error {
	if g.running() {
		g.mu.Lock()
		g.stopped = true
		g.mu.Unlock()
		if err := g.proc.Kill(); err != nil {
			return fmt.Errorf("kill process %d: %w", g.proc.PID, err)
		}
	}
	if g.exited == nil { // not monitored yet
		g.watch()
	}
	select {
	case <-g.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for process %d: %w", g.proc.PID, ctx.Err())
	}
}

// cleanUp removes whatever exists of a guest. The runtime directory goes last, because List finds guests by it.
func (e *Engine) cleanUp(ctx context.Context, id types.SandboxID) error {
	dir := e.dir(id)
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if !engine.HasRecord(dir) {
		if err := killUnrecorded(ctx, dir); err != nil {
			return err
		}
	}
	if err := e.cfg.Groups.Remove(ctx, string(id)); err != nil {
		return err
	}
	return engine.RemoveGuestDir(dir)
}

// killUnrecorded kills a QEMU that has no record. It gets the PID from the monitor socket's peer credentials.
func killUnrecorded(ctx context.Context, dir string) error {
	var pid int
	err := withSocketPath(dir, qmpSocket, func(path string) error {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }() // nothing was written
		if err := unix.Connect(fd, &unix.SockaddrUnix{Name: path}); err != nil {
			return nil // no listener
		}
		cred, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil {
			pid = int(cred.Pid)
		}
		return err
	})
	if err != nil || pid <= 1 || pid == os.Getpid() {
		return err
	}
	p, err := openProcess(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err == nil {
		err = p.Kill()
	}
	if err == nil {
		err = p.Wait(ctx)
	}
	return err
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
	select {
	case <-g.exited:
	case <-ctx.Done():
		return engine.Exit{}, fmt.Errorf("wait for %s: %w", id, ctx.Err())
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.exit, nil
}

// Killed implements engine.Engine.
func (e *Engine) Killed(ctx context.Context, id types.SandboxID) (engine.Killed, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Killed{}, err
	}
	if g.console == nil {
		return engine.Killed{}, engine.NotRunning(id)
	}
	select {
	case k := <-g.console.killed:
		k.LimitBytes = g.rec.Limits.MemoryBytes
		return k, nil
	case <-g.exited:
		return engine.Killed{}, engine.NotRunning(id)
	case <-ctx.Done():
		return engine.Killed{}, fmt.Errorf("wait for %s: %w", id, ctx.Err())
	}
}

// Stats implements engine.Engine.
func (e *Engine) Stats(_ context.Context, id types.SandboxID) (engine.Stats, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Stats{}, err
	}
	s := e.cfg.Groups.Usage(string(id))
	if disk, err := g.openDisk(); err == nil {
		s.DiskBytes = guestdisk.Allocated(disk)
		_ = disk.Close() // read-only
	}
	return s, nil
}
