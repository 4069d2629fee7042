package daemon

import (
	"path/filepath"
	"runtime"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/node/agent"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
)

// maxFloorInside limits the part of reserved-disk that must be free inside a storage image, in bytes. The rest may be on the host's disk.
const maxFloorInside = 2 << 30

// watchLevels has the agent watch the node's free disk space and memory. budget is the memory that guests may use, in bytes.
func (d *daemon) watchLevels(cfg *agent.Config, budget int64, available func() int64) {
	floor := pressure.MemoryFloor(budget, runtime.NumCPU())
	memory := func() pressure.Level { return pressure.Level{Free: available(), Floor: floor} }
	cfg.Levels = func() (pressure.Level, pressure.Level) { return d.disk.level(), memory() }
	cfg.DiskSpace = d.disk.space
	cfg.MemoryPressure = func() bool { return !memory().Recovered() || warmpool.MemoryPressure() }
}

func (m *diskMonitor) floorInside() int64 { return min(int64(m.cfg.ReservedDisk), maxFloorInside) }

// space returns the node's free disk space.
func (m *diskMonitor) space() pressure.Level {
	free, err := loopfs.FreeForNode(storageSettings(m.cfg))
	if err != nil {
		return pressure.Level{}
	}
	return pressure.Level{Free: free, Floor: int64(m.cfg.ReservedDisk)}
}

// level is space for guests. They can write faster than a storage image grows, so the space inside counts too. A lack of it is no
// shortage if a growth ends it.
func (m *diskMonitor) level() pressure.Level {
	l := m.lowerLevel()
	if l.Short() && !m.stuck.Load() && m.growable() > 0 && !m.space().Short() {
		m.keepAhead()
		l = m.lowerLevel()
	}
	return l
}

// lowerLevel returns the level inside the storage image, or that of all space if it is closer to its floor.
func (m *diskMonitor) lowerLevel() pressure.Level {
	l := m.space()
	if inside, err := hoststat.FreeBytes(filepath.Join(m.cfg.DataDir, "node")); err == nil && inside < l.Free {
		if in := (pressure.Level{Free: inside, Floor: m.floorInside()}); in.Free-in.Floor < l.Free-l.Floor {
			return in
		}
	}
	return l
}

// keepAhead grows a storage image ahead of the guests' writes. On a nearly full host, it keeps the free space inside above the floor.
func (m *diskMonitor) keepAhead() {
	dir, need := filepath.Join(m.cfg.DataDir, "node"), int64(0)
	if inside, err := hoststat.FreeBytes(dir); err == nil && inside < 2*m.floorInside() {
		need = 2 * m.floorInside()
	}
	m.grow(dir, need)
}
