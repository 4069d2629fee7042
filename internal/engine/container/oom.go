package container

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

const (
	// oomPoll is how often Killed reads a guest's OOM counter.
	oomPoll = time.Second

	klogReadAll = 3
	klogBytes   = 256 << 10
)

// Killed implements engine.Engine. It cannot know the PID, and the kernel logs the name only for a few kills per second.
func (e *Engine) Killed(ctx context.Context, id types.SandboxID) (engine.Killed, error) {
	g, err := e.findRunning(id)
	if err != nil {
		return engine.Killed{}, err
	}
	tick := time.NewTicker(oomPoll)
	defer tick.Stop()
	for {
		select {
		case <-g.exited:
			return engine.Killed{}, engine.NotRunning(id)
		case <-ctx.Done():
			return engine.Killed{}, fmt.Errorf("wait for %s: %w", id, ctx.Err())
		case <-tick.C:
		}
		if n := e.cgroups.OOMKills(id); n > g.oomKills.Load() && g.running() {
			g.oomKills.Store(n)
			log := make([]byte, klogBytes)
			size, _ := unix.Klogctl(klogReadAll, log) // without the log, the name is unknown
			k := lastKill(log[:max(size, 0)], id)
			k.LimitBytes = g.rec.Limits.MemoryBytes
			return k, nil
		}
	}
}

// lastKill returns what the kernel log says of the last OOM kill in a guest's cgroup.
func lastKill(log []byte, id types.SandboxID) (k engine.Killed) {
	_, rest, ok := bytes.CutLast(log, []byte("/"+id+",task="))
	if !ok {
		return k
	}
	line, rest, _ := bytes.Cut(rest, []byte("\n"))
	name, pid, _ := bytes.CutLast(line, []byte(",pid="))
	pid, _, _ = bytes.Cut(pid, []byte(","))
	k.Name = string(name[:min(len(name), 15)])
	_, rest, _ = bytes.Cut(rest, fmt.Appendf(nil, "Killed process %s (", pid))
	line, _, _ = bytes.Cut(rest, []byte("\n"))
	_, size, _ := bytes.CutLast(line, []byte("anon-rss:"))
	var kib uint32
	_, _ = fmt.Sscanf(string(size), "%dkB", &kib) // otherwise it stays 0
	k.MemoryBytes = int64(kib) << 10
	return k
}
