package bench

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Environment describes the host that ran the benchmark.
type Environment struct {
	Time    time.Time `json:"time"`
	Version string    `json:"version"`
	CPU     string    `json:"cpu"`
	Cores   int       `json:"cores"`
	Memory  int64     `json:"memory_bytes"`
	Kernel  string    `json:"kernel"`
	Load    string    `json:"load"`
}

func readEnvironment(version string) Environment {
	e := Environment{Time: time.Now().UTC().Truncate(time.Second), Version: version, Cores: runtime.NumCPU(), CPU: "unknown CPU"}
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		e.Kernel = unix.ByteSliceToString(u.Release[:])
	}
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		e.Memory = int64(info.Totalram) * int64(info.Unit) //nolint:gosec // no host has 2^63 bytes
	}
	e.CPU = cpuModel(e.CPU)
	if text, err := os.ReadFile("/proc/loadavg"); err == nil {
		e.Load = strings.Join(strings.Fields(string(text))[:3], " ")
	}
	return e
}

func cpuModel(unknown string) string {
	text, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return unknown
	}
	for sc := bufio.NewScanner(bytes.NewReader(text)); sc.Scan(); {
		if k, v, ok := strings.Cut(sc.Text(), ":"); ok && strings.TrimSpace(k) == "model name" {
			return strings.TrimSpace(v)
		}
	}
	return unknown
}

// processGroup lists the host processes of one sandbox.
type processGroup []int

// pss returns the group's proportional set size in bytes. Exited processes count as 0.
func (g processGroup) pss() int64 {
	var sum int64
	for i, pid := range g {
		if !slices.ContainsFunc(g[:i], func(counted int) bool { return shareMemory(counted, pid) }) {
			sum += procField(pid, "smaps_rollup", "Pss:")
		}
	}
	return sum
}

// shareMemory reports whether two processes share an address space, which the kernel reports in full for each. It returns false on an
// error.
func shareMemory(a, b int) bool {
	const addressSpace = 1 // KCMP_VM
	order, _, errno := unix.Syscall(unix.SYS_KCMP, uintptr(a), uintptr(b), addressSpace)
	return errno == 0 && order == 0
}

// cpuTime returns the CPU time of the group's threads, with nanosecond resolution.
func (g processGroup) cpuTime() time.Duration {
	var sum int64
	for _, pid := range g {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		if err != nil {
			continue
		}
		for _, name := range threads {
			text, err := os.ReadFile(name) //nolint:gosec // a file in /proc
			if fields := strings.Fields(string(text)); err == nil && len(fields) > 0 {
				n, _ := strconv.ParseInt(fields[0], 10, 64) // the kernel writes numbers
				sum += n
			}
		}
	}
	return time.Duration(sum)
}

// procField returns a "Name: N kB" field of a /proc file in bytes, or 0.
func procField(pid int, file, name string) int64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			n, _ := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64) // the kernel writes numbers
			return n << 10
		}
	}
	return 0
}

// daemonMemory is the resident memory of the daemon in bytes, or 0.
func (b *bench) daemonMemory() int64 {
	if b.DaemonPID == 0 {
		return 0
	}
	return procField(b.DaemonPID, "status", "VmRSS:")
}

// sandboxProcesses returns the processes of each sandbox of a data directory: the sentry, whose command line contains the directory and the
// sandbox ID, and its descendants.
func sandboxProcesses(dataDir string) (map[string]processGroup, error) {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	roots := recordedGuests(dataDir)
	for _, dir := range dirs {
		pid, err := strconv.Atoi(filepath.Base(dir))
		if err != nil {
			continue
		}
		if parent := procParent(pid); parent > 0 {
			children[parent] = append(children[parent], pid)
		}
		if id := sentryOf(pid, dataDir); id != "" {
			roots[pid] = id
		}
	}
	out := map[string]processGroup{}
	for pid, id := range roots {
		out[id] = append(out[id], descendants(pid, children)...)
	}
	return out, nil
}

// recordedGuests returns the sandbox IDs of containers and VM sandboxes, by the PID in their records.
func recordedGuests(dataDir string) map[int]string {
	ids := map[int]string{}
	for _, engine := range []string{"container", "qemu"} {
		records, _ := filepath.Glob(filepath.Join(dataDir, "node", engine, "*", "guest.json")) // a malformed pattern has no matches
		for _, path := range records {
			var record struct {
				PID int `json:"pid"`
			}
			if raw, err := os.ReadFile(path); err == nil && json.Unmarshal(raw, &record) == nil {
				ids[record.PID] = filepath.Base(filepath.Dir(path))
			}
		}
	}
	return ids
}

func descendants(pid int, children map[int][]int) []int {
	all := []int{pid}
	for _, c := range children[pid] {
		all = append(all, descendants(c, children)...)
	}
	return all
}

func procParent(pid int) int {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) < 2 {
		return 0
	}
	ppid, _ := strconv.Atoi(fields[1]) // the kernel writes a number
	return ppid
}

// sentryOf returns the ID of the sandbox whose sentry is pid, or "".
func sentryOf(pid int, dataDir string) string {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return ""
	}
	args := strings.Split(strings.TrimRight(string(text), "\x00"), "\x00")
	if filepath.Base(args[0]) != "runsc-sandbox" || !strings.Contains(string(text), filepath.Clean(dataDir)+"/node/") {
		return ""
	}
	return args[len(args)-1] // the engine passes the ID last
}
