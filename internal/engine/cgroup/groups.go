package cgroup

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Groups manages cgroups for processes other than gVisor guests, such as QEMU. They share the guests' memory budget, and Manager.Purge
// kills them too. Its CPUScheduler covers the guests of all engines.
type Groups struct {
	engine.CPUScheduler

	cgroups *Manager
}

// Groups returns the cgroups by name.
func (c *Manager) Groups() Groups { return Groups{c.cpu, c} }

// Put creates the named cgroup if necessary, sets its limits and moves a process into it.
func (g Groups) Put(name string, pid int, size types.Resources) error {
	id := types.SandboxID(name)
	if err := g.cgroups.Create(id, size.MemoryBytes, size.MilliCPU); err != nil {
		return err
	}
	if err := g.cgroups.LimitCPU(id, size.MilliCPU); err != nil {
		return err
	}
	return g.cgroups.Move(id, pid)
}

// Remove kills the processes in a cgroup and deletes it. A missing cgroup is not an error.
func (g Groups) Remove(ctx context.Context, name string) error {
	defer g.Prioritize(types.SandboxID(name), engine.GuestStopped)()
	return g.cgroups.Delete(ctx, types.SandboxID(name))
}

// Usage returns the resource usage of a cgroup. DiskBytes is not set.
func (g Groups) Usage(name string) engine.Stats {
	u := g.cgroups.Usage(types.SandboxID(name))
	return engine.Stats{Time: time.Now(), CPUTime: u.CPU, Guest: u.Inode, MemoryBytes: u.MemoryBytes, CacheBytes: u.CacheBytes}
}
