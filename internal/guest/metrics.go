package guest

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/cgroupfs"
)

// ticksPerSecond is USER_HZ, the unit of CPU times in /proc on all supported architectures.
const ticksPerSecond = 100

const mib = 1 << 20

// metricsReport is the body of GET /metrics.
type metricsReport struct {
	Timestamp  int64   `json:"ts"`
	CPUCount   int     `json:"cpu_count"`
	CPUUsedPct float64 `json:"cpu_used_pct"`
	MemTotal   uint64  `json:"mem_total"`
	MemUsed    uint64  `json:"mem_used"`
	MemCache   uint64  `json:"mem_cache"`
	MemTotalMi uint64  `json:"mem_total_mib"`
	MemUsedMi  uint64  `json:"mem_used_mib"`
	DiskUsed   uint64  `json:"disk_used"`
	DiskTotal  uint64  `json:"disk_total"`
}

func (s *Server) getMetrics(w http.ResponseWriter, _ *http.Request) {
	now := time.Now()
	m := metricsReport{Timestamp: now.Unix(), CPUCount: runtime.NumCPU(), CPUUsedPct: s.cpu.percent(now, s.reaper.cgroup)}
	if s.reaper.cgroup != "" {
		m.MemTotal, m.MemUsed, m.MemCache = s.reaper.cgroup.Memory()
	} else if text, err := os.ReadFile("/proc/meminfo"); err == nil {
		m.MemTotal, m.MemUsed, m.MemCache = parseMeminfo(string(text))
	}
	m.MemTotalMi, m.MemUsedMi = m.MemTotal/mib, m.MemUsed/mib
	var disk unix.Statfs_t
	if err := unix.Statfs(s.cfg.Root, &disk); err == nil {
		block := uint64(disk.Bsize) //nolint:gosec // A block size is positive.
		m.DiskTotal, m.DiskUsed = disk.Blocks*block, (disk.Blocks-disk.Bfree)*block
	}
	w.Header().Set("Cache-Control", "no-store")
	writeJSON(w, http.StatusOK, m)
}

// parseMeminfo returns bytes.
func parseMeminfo(text string) (total, used, cache uint64) {
	kib := map[string]uint64{}
	for line := range strings.Lines(text) {
		name, rest, _ := strings.Cut(line, ":")
		if fields := strings.Fields(rest); len(fields) > 0 {
			kib[name], _ = strconv.ParseUint(fields[0], 10, 64)
		}
	}
	available, ok := kib["MemAvailable"]
	if !ok {
		available = kib["MemFree"] + kib["Buffers"] + kib["Cached"]
	}
	if total = kib["MemTotal"]; total > available {
		used = total - available
	}
	return total << 10, used << 10, kib["Cached"] << 10
}

// cpuMeter computes the CPU utilization between two calls.
type cpuMeter struct {
	mu   sync.Mutex
	at   time.Time
	busy time.Duration
	last float64
}

// minCPUWindow is the shortest meaningful interval. An earlier call repeats the last result.
const minCPUWindow = 100 * time.Millisecond

// percent returns 100 if all CPUs were busy. The first call covers the time since boot.
func (m *cpuMeter) percent(now time.Time, cgroup cgroupfs.Dir) float64 {
	busy, uptime := cpuBusy()
	if cgroup != "" {
		busy = cgroup.CPUTime()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	window, used := uptime, busy
	if !m.at.IsZero() {
		window, used = now.Sub(m.at), busy-m.busy
	}
	if window < minCPUWindow {
		return m.last
	}
	m.at, m.busy = now, busy
	m.last = min(max(0, 100*float64(used)/float64(window)/float64(runtime.NumCPU())), 100)
	return m.last
}

// cpuBusy returns the CPU time used since boot. gVisor has no such counter, so there it sums the times of all live processes and their
// reaped children. That misses little, because PID 1 reaps the orphans.
func cpuBusy() (busy, uptime time.Duration) {
	if text, err := os.ReadFile("/proc/uptime"); err == nil {
		first, _, _ := strings.Cut(string(text), " ")
		seconds, _ := strconv.ParseFloat(first, 64)
		uptime = time.Duration(seconds * float64(time.Second))
	}
	text, _ := os.ReadFile("/proc/stat")
	line, _, _ := bytes.Cut(text, []byte("\n"))
	if ticks := busyTicks(strings.Fields(string(line))); ticks > 0 {
		return ticksToDuration(ticks), uptime
	}
	var ticks uint64
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range stats {
		if text, err := os.ReadFile(path); err == nil { //nolint:gosec // A file of /proc.
			ticks += processTicks(string(text))
		}
	}
	return ticksToDuration(ticks), uptime
}

// busyTicks sums the first line of /proc/stat, except idle and iowait.
func busyTicks(fields []string) (ticks uint64) {
	for i, f := range fields {
		if i >= 1 && i <= 8 && i != 4 && i != 5 {
			n, _ := strconv.ParseUint(f, 10, 64)
			ticks += n
		}
	}
	return ticks
}

// processTicks sums utime, stime, cutime and cstime in /proc/<pid>/stat. The name before them may contain any character.
func processTicks(stat string) (ticks uint64) {
	_, after, ok := strings.CutLast(stat, ")")
	if !ok {
		return 0
	}
	fields := strings.Fields(after)
	for _, at := range []int{11, 12, 13, 14} {
		if at < len(fields) {
			n, _ := strconv.ParseUint(fields[at], 10, 64)
			ticks += n
		}
	}
	return ticks
}

func ticksToDuration(ticks uint64) time.Duration {
	return time.Duration(ticks) * time.Second / ticksPerSecond //nolint:gosec // Overflows only after centuries.
}
