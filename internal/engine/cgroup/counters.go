package cgroup

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Counters implements engine.Accountant. Missing files count as zero: cgroup v2 has a peak only since Linux 5.19.
func (g Groups) Counters(id types.SandboxID) engine.Counters {
	c := g.cgroups
	stat, peak := readKeyed(c.File(id, "cpu", "cpu.stat")), "memory.max_usage_in_bytes"
	out := engine.Counters{Throttled: time.Duration(stat["throttled_time"]), OOMKills: c.OOMKills(id)}
	if c.Unified() {
		out.Throttled, peak = time.Duration(stat["throttled_usec"])*time.Microsecond, "memory.peak"
	}
	out.PeakBytes, _ = readNumber(c.File(id, "memory", peak))
	out.ChargedBytes, _ = readNumber(c.File(id, "memory", c.UsageFile()))
	return out
}
