// Package cgroupfs reads a container's usage from its cgroup, because /proc shows the host's and the kernel log is hidden. It has no state.
package cgroupfs

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Dir is where the container's cgroup is mounted, in version 1 or 2. It is empty in a guest that has its own kernel.
type Dir string

// Find returns the cgroup of the guest whose first process has this environment.
func Find(env []string) Dir {
	if slices.Contains(env, "container=cloister") {
		return "/sys/fs/cgroup"
	}
	return ""
}

// OOMKills returns how many processes were killed for lack of memory.
func (d Dir) OOMKills() uint64 {
	return d.read("oom_kill", "memory.events", "memory/memory.oom_control")
}

// MaxTasks returns the limit on processes and threads, or 0 if there is none.
func (d Dir) MaxTasks() uint64 { return d.read("", "pids.max", "pids/pids.max") }

// Memory returns the limit, the part of it that cannot be reclaimed, and the page cache, in bytes.
func (d Dir) Memory() (total, used, cache uint64) {
	stat := []string{"memory.stat", "memory/memory.stat"}
	cache = d.read("active_file", stat...) + d.read("inactive_file", stat...)
	return d.read("", "memory.max", "memory/memory.limit_in_bytes"), max(d.read("", "memory.current", "memory/memory.usage_in_bytes"), cache) - cache, cache
}

// CPUTime returns the CPU time of all processes.
func (d Dir) CPUTime() time.Duration {
	return time.Duration(d.read("usage_usec", "cpu.stat")*1000 + d.read("", "cpuacct/cpuacct.usage")) //nolint:gosec // overflows after centuries
}

// read returns the number after key in the first file that exists, or 0. An empty key selects the file's first number.
func (d Dir) read(key string, files ...string) uint64 {
	if d == "" {
		return 0
	}
	for _, name := range files {
		raw, err := os.ReadFile(string(d) + "/" + name) //nolint:gosec // constant names
		if err != nil {
			continue
		}
		fields := strings.Fields(string(raw))
		if i := slices.Index(fields, key) + 1; i < len(fields) {
			n, _ := strconv.ParseUint(fields[i], 10, 64) // 0 if the key is missing
			return n
		}
	}
	return 0
}
