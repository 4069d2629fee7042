package pressure

import "time"

const (
	// No project may use the last 1/criticalShare of the reserve.
	criticalShare = 4

	// fastestBytes is the consumption per second and CPU that Interval allows for, on at least minCPUs.
	fastestBytes, minCPUs    = 2 << 30, 2
	minInterval, maxInterval = 20 * time.Millisecond, time.Second
)

// Level is the free amount of a resource and the floor below which it is short, in bytes. The zero Level is never short.
type Level struct{ Free, Floor int64 }

// Short reports whether less than the floor is free.
func (l Level) Short() bool { return l.Floor > 0 && l.Free < l.Floor }

// Critical reports whether only the part of the reserve is left that no project may use.
func (l Level) Critical() bool { return l.Free < l.Floor/criticalShare }

// Recovered reports whether a shortage is over. The margin avoids flapping.
func (l Level) Recovered() bool { return l.Floor == 0 || l.Free >= l.Floor+l.Floor/10 }

// Fits reports whether bytes can be taken without coming near the floor.
func (l Level) Fits(bytes int64) bool { return l.Floor == 0 || l.Free-bytes >= 2*l.Floor }

// Interval returns when to read the level again: before the consumers on a host with cpus can reach the floor.
func (l Level) Interval(cpus int) time.Duration {
	if l.Floor == 0 {
		return maxInterval
	}
	rate := fastestBytes * float64(max(minCPUs, cpus))
	return max(minInterval, time.Duration(min(1, float64(l.Free-l.Floor)/rate)*float64(maxInterval)))
}

// MemoryFloor returns the floor for a node whose sandboxes may use budget bytes of memory. It exceeds 1 GiB only on a host that has the
// memory for that, and the CPUs to take it before the node reacts.
func MemoryFloor(budget int64, cpus int) int64 {
	large := min(budget/32, int64(cpus)*256<<20)
	return max(min(max(budget/16, 256<<20), budget/8, 1<<30), large)
}
