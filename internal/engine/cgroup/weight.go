package cgroup

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// CPU weights are in millicores: a cgroup's default weight is that of a guest with one CPU.
const (
	defaultWeight = 1000
	// maxWeight is the maximum of cgroup v1. That of v2 is 100 CPUs.
	maxWeight = 256_000
)

// resetWeights gives the parent and every running guest their own weights.
func (c *Manager) resetWeights() {
	c.setWeight("", defaultWeight)
	entries, _ := os.ReadDir(c.File("", "cpu", "")) // without the parent, there are no guests
	for _, e := range entries {
		if id := types.SandboxID(e.Name()); e.IsDir() {
			if own := c.ownWeight(id); own > 0 {
				c.setWeight(id, own)
			} else if !strings.HasPrefix(e.Name(), PrestartedPrefix) { // a helper process, or a guest that starts
				c.setWeight(id, defaultWeight)
			}
		}
	}
}

func (c *Manager) weight(milliCPU int64) setting {
	if c.Unified() {
		return setting{"cpu", "cpu.weight", strconv.FormatInt(min(max(milliCPU/10, 1), 10000), 10), true}
	}
	return setting{"cpu", "cpu.shares", strconv.FormatInt(max(min(milliCPU, maxWeight)*1024/1000, 2), 10), true}
}

// setWeight sets the weight of a guest, or of the parent if id is empty.
func (c *Manager) setWeight(id types.SandboxID, milliCPU int64) {
	w := c.weight(milliCPU)
	// os.WriteFile would add the file to the poller, see readFile.
	if fd, err := unix.Open(c.File(id, "cpu", w.file), unix.O_WRONLY|unix.O_CLOEXEC|unix.O_TRUNC, 0); err == nil {
		_, _ = unix.Write(fd, []byte(w.value)) // the cgroup may just have been deleted
		_ = unix.Close(fd)                     // as above
	}
}

// ownWeight derives a guest's weight from its CPU quota. It returns 0 if the guest has none.
func (c *Manager) ownWeight(id types.SandboxID) int64 {
	file := "cpu.cfs_quota_us"
	if c.Unified() {
		file = "cpu.max"
	}
	var quota int64
	raw, _ := os.ReadFile(c.File(id, "cpu", file)) // a missing file and "max" leave it 0
	_, _ = fmt.Sscan(string(raw), &quota)
	return max(0, quota) * 1000 / cpuPeriod.Microseconds()
}

// CPUTime returns the CPU time that a guest has used, or all guests if id is empty. It is cheaper than Usage.
func (c *Manager) CPUTime(id types.SandboxID) time.Duration {
	return c.cpuTimeIn(c.File(id, "cpuacct", ""))
}

func (c *Manager) cpuTimeIn(dir string) time.Duration {
	var buffer [512]byte
	raw, _ := readFile(filepath.Join(dir, c.CPUTimeFile()), buffer[:]) // a cgroup that is gone uses nothing
	return ParseCPUTime(raw)
}

// CPUTimeFile returns the name of the file that contains a cgroup's CPU time. On v1, it belongs to the controller cpuacct.
func (c *Manager) CPUTimeFile() string {
	if c.Unified() {
		return "cpu.stat"
	}
	return "cpuacct.usage"
}

// ParseCPUTime returns the CPU time in a CPUTimeFile of either version, or 0 if it has none. The first line suffices.
func ParseCPUTime(file []byte) time.Duration {
	line, _, _ := bytes.Cut(file, []byte("\n"))
	unit := time.Nanosecond
	if number, v2 := bytes.CutPrefix(line, []byte("usage_usec ")); v2 {
		line, unit = number, time.Microsecond
	}
	n, err := strconv.ParseInt(string(line), 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64/int64(unit) {
		return 0
	}
	return time.Duration(n) * unit
}
