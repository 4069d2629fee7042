package gvisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// withdrawPoll is how often Unmount checks whether a mount server has closed the directory's files.
const withdrawPoll = 5 * time.Millisecond

// Unmount implements engine.Unmounter.
func (e *Engine) Unmount(ctx context.Context, id types.SandboxID, path string) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	var out mounts.Unmounted
	switch err := e.callWith(ctx, g, mounts.CallUnmount, &path, &out); {
	case err != nil && strings.HasSuffix(err.Error(), "unknown method"): // gVisor's protocol has only the text
		return engine.CannotUnmount(id)
	case err != nil:
		return fmt.Errorf("unmount in %s: %w", id, err)
	case out.Busy:
		return engine.MountBusy(path, sentryproto.OneLine([]byte(out.Why)))
	}
	for _, pid := range recordedServers(g.bundle) {
		if err := withdraw(ctx, g.bundle, pid, path); err != nil {
			return fmt.Errorf("%w: release the directory of %s in %s: %w", errdefs.ErrUnavailable, path, id, err)
		}
	}
	return nil
}

// withdraw takes a mount's directory from a server that has it. The server may continue for other mounts, and would keep the volume's
// file system mounted.
func withdraw(ctx context.Context, bundle string, pid int, path string) error {
	p, err := openProcess(pid, 0)
	if err != nil {
		return nil // it exits with its last connection
	}
	defer p.Close()
	ns, nsErr := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	defer func() { _ = ns.Close() }()                                                         // may be nil
	paths, err := os.ReadFile(filepath.Join(bundle, fmt.Sprintf(serverRecord, pid, p.Start))) //nolint:gosec // the engine's directory
	if err = errors.Join(err, nsErr); p.Ended() || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	i := slices.Index(strings.Split(string(paths), "\x00"), path)
	if err != nil || i < 0 {
		return err
	}
	for {
		if err := mounts.Withdraw(ns, i); !errors.Is(err, unix.EBUSY) || !retry.Wait(ctx, withdrawPoll) {
			return err
		}
	}
}
