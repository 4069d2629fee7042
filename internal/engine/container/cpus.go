package container

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// Programs size their thread pools by their CPU affinity, so each guest has as many CPUs as its limit. The kernel then cannot spread busy
// guests over the host, and Balance does that instead.
const (
	balanceInterval = 500 * time.Millisecond
	// minGain is how much less load, as a share of one CPU, makes a move worth the loss of the caches.
	minGain = 0.2
)

// cpuCount returns the number of CPUs that a guest sees, rounded up.
func cpuCount(limits types.Resources) int { return int((limits.MilliCPU + 999) / 1000) }

// hostCPUs returns the CPUs that this process may use.
func hostCPUs() ([]int, error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(unix.Getpid(), &set); err != nil {
		return nil, fmt.Errorf("read the CPU affinity: %w", err)
	}
	var cpus []int
	for cpu := range int(unsafe.Sizeof(set)) * 8 {
		if set.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return cpus, nil
}

// assignment is a guest's CPUs.
type assignment struct {
	cpus []int
	// load is the share of each of them that the guest used in the last interval.
	load float64
	// started means that the guest's cgroup has them.
	started bool
}

// cpuAssignments decides which CPUs each guest has.
type cpuAssignments struct {
	all []int

	mu     sync.Mutex
	guests map[types.SandboxID]*assignment
}

func newCPUAssignments(all []int) *cpuAssignments {
	return &cpuAssignments{all: all, guests: map[types.SandboxID]*assignment{}}
}

// assign gives a new guest the CPUs with the least load, and among those the ones with the fewest guests.
func (c *cpuAssignments) assign(id types.SandboxID, count int) string {
	const perGuest = 0.001
	c.mu.Lock()
	defer c.mu.Unlock()
	a := &assignment{cpus: c.cheapest(c.loadsLocked(perGuest), count)}
	c.guests[id] = a
	return cpuList(a.cpus)
}

func (c *cpuAssignments) started(id types.SandboxID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a := c.guests[id]; a != nil {
		a.started = true
	}
}

func (c *cpuAssignments) release(id types.SandboxID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.guests, id)
}

// movable returns the guests that have fewer CPUs than the host.
func (c *cpuAssignments) movable() []types.SandboxID {
	c.mu.Lock()
	defer c.mu.Unlock()
	var ids []types.SandboxID
	for id, a := range c.guests {
		if a.started && len(a.cpus) < len(c.all) {
			ids = append(ids, id)
		}
	}
	return ids
}

// rebalance takes the number of CPUs' worth that guests have used, and returns the new CPUs of those that should move.
func (c *cpuAssignments) rebalance(used map[types.SandboxID]float64) map[types.SandboxID]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, a := range c.guests {
		a.load = used[id] / float64(len(a.cpus))
	}
	loads, moves := c.loadsLocked(0), map[types.SandboxID]string{}
	for _, id := range slices.SortedFunc(maps.Keys(used), func(x, y types.SandboxID) int { return cmp.Or(cmp.Compare(used[y], used[x]), cmp.Compare(x, y)) }) {
		a := c.guests[id]
		if a == nil || a.load < minGain/10 {
			continue
		}
		for _, cpu := range a.cpus {
			loads[cpu] -= a.load
		}
		costs := maps.Clone(loads)
		for _, cpu := range a.cpus {
			costs[cpu] -= minGain
		}
		if next := c.cheapest(costs, len(a.cpus)); !slices.Equal(next, a.cpus) {
			a.cpus, moves[id] = next, cpuList(next)
		}
		for _, cpu := range a.cpus {
			loads[cpu] += a.load
		}
	}
	return moves
}

// loadsLocked returns the load of each CPU, plus perGuest for each of its guests.
func (c *cpuAssignments) loadsLocked(perGuest float64) map[int]float64 {
	loads := make(map[int]float64, len(c.all))
	for _, a := range c.guests {
		for _, cpu := range a.cpus {
			loads[cpu] += a.load + perGuest
		}
	}
	return loads
}

// cheapest returns up to count CPUs, in ascending order.
func (c *cpuAssignments) cheapest(costs map[int]float64, count int) []int {
	order := slices.SortedStableFunc(slices.Values(c.all), func(x, y int) int { return cmp.Compare(costs[x], costs[y]) })
	return slices.Sorted(slices.Values(order[:min(count, len(order))]))
}

func cpuList(cpus []int) string {
	names := make([]string, len(cpus))
	for i, cpu := range cpus {
		names[i] = strconv.Itoa(cpu)
	}
	return strings.Join(names, ",")
}

// Balance moves busy guests to the CPUs with the least load, until ctx is done.
func (e *Engine) Balance(ctx context.Context) {
	before, last := map[types.SandboxID]time.Duration{}, time.Now()
	for retry.Wait(ctx, balanceInterval) {
		total, used, at := map[types.SandboxID]time.Duration{}, map[types.SandboxID]float64{}, time.Now()
		for _, id := range e.cpus.movable() {
			total[id] = e.cgroups.CPUTime(id)
			if earlier, ok := before[id]; ok {
				used[id] = max(total[id]-earlier, 0).Seconds() / at.Sub(last).Seconds()
			}
		}
		for id, list := range e.cpus.rebalance(used) {
			if err := e.cgroups.SetCPUs(id, list); err != nil { // it may just have stopped
				e.log.DebugContext(ctx, "container not moved to other CPUs", slog.String("sandbox_id", string(id)), slog.Any("err", err))
			}
		}
		before, last = total, at
	}
}
