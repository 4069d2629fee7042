package cgroup

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cpusched"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

func (c *Manager) addScheduler(log *slog.Logger) *Manager {
	c.host = &cpuHost{Manager: c, log: log}
	c.cpu = cpusched.New(c.host, runtime.NumCPU())
	return c
}

// Prioritize implements engine.Prioritizer. It has no effect unless Schedule runs.
func (c *Manager) Prioritize(id types.SandboxID, phase engine.Phase) (end func()) {
	return c.cpu.Prioritize(id, phase)
}

// Waiting reports whether a guest waits for its turn on the CPUs.
func (c *Manager) Waiting(id types.SandboxID) bool { return c.cpu.Waiting(id) }

// Schedule adjusts CPU weights until ctx is done: those of contending guests, and that of their parent beside busy programs of the host.
// program is a binary that calls MaybeGuard. See docs/decisions/cpu-weights.md.
func (c *Manager) Schedule(ctx context.Context, program string) {
	c.resetWeights() // an earlier process may have been killed together with its guard
	c.markContended(false)
	defer c.setWeight("", defaultWeight)
	c.host.program = program
	var scheduling sync.WaitGroup
	defer scheduling.Wait()
	scheduling.Go(func() { c.cpu.Run(ctx) })
	share := hostShare{factor: 1, floor: defaultWeight, written: defaultWeight}
	checks := time.NewTicker(cpusched.CheckInterval)
	defer checks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-checks.C:
			c.shareHost(&share)
		}
	}
}

// cpuHost implements cpusched.Host. Only the scheduler's goroutine uses it.
type cpuHost struct {
	*Manager

	program string
	log     *slog.Logger
	last    hoststat.CPU
	// guard is nil while the node is not contended. guardFailed means that its last start has failed.
	guard       *guard
	guardFailed bool
}

// SetWeight implements cpusched.Host.
func (h *cpuHost) SetWeight(id types.SandboxID, milliCPU int64) { h.setWeight(id, milliCPU) }

// Saturated implements cpusched.Host.
func (h *cpuHost) Saturated() bool {
	before := h.last
	h.last = hoststat.ReadCPU()
	// The daemon may be confined to some of the host's CPUs.
	cpus := runtime.NumCPU()
	busy := float64(h.last.Busy-before.Busy) / float64(max(1, h.last.Total-before.Total)) * float64(h.last.CPUs)
	return busy > 0.85*float64(cpus) && h.last.Runnable > cpus+1 // this thread is runnable too
}

// Contended implements cpusched.Host.
func (h *cpuHost) Contended(contended bool) (intact bool) {
	if contended && h.guard != nil && h.guard.beat() {
		return true
	}
	if h.guard != nil {
		h.guard.stop()
		h.guard = nil
	}
	h.markContended(contended)
	if !contended {
		return true
	}
	var err error
	if h.guard, err = h.startGuard(h.program); err != nil && !h.guardFailed {
		h.log.LogAttrs(context.Background(), slog.LevelWarn, "CPU guard not started, sandboxes can starve if the daemon crashes", slog.Any("err", err))
	}
	h.guardFailed = err != nil
	return h.guardFailed
}
