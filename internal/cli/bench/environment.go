package bench

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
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
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return e
	}
	if cpus, _ := proc.CPUInfo(); len(cpus) > 0 {
		e.CPU = cmp.Or(cpus[0].ModelName, e.CPU)
	}
	if load, err := proc.LoadAvg(); err == nil {
		e.Load = fmt.Sprintf("%.2f %.2f %.2f", load.Load1, load.Load5, load.Load15)
	}
	return e
}

// processGroup lists the host processes of one sandbox.
type processGroup []int

// pss returns the group's proportional set size in bytes. Exited processes count as 0.
func (g processGroup) pss() int64 {
	var sum int64
	for i, pid := range g {
		if p, err := procfs.NewProc(pid); err == nil && !slices.ContainsFunc(g[:i], func(counted int) bool { return shareMemory(counted, pid) }) {
			memory, _ := p.ProcSMapsRollup()
			sum += int64(memory.Pss)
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
	var sum uint64
	for _, pid := range g {
		threads, _ := procfs.AllThreads(pid) // none if it has exited
		for _, thread := range threads {
			stat, _ := thread.Schedstat() // likewise
			sum += stat.RunningNanoseconds
		}
	}
	return time.Duration(sum)
}

// daemonMemory is the resident memory of the daemon in bytes, or 0.
func (b *bench) daemonMemory() int64 {
	p, err := procfs.NewProc(b.DaemonPID)
	if err != nil {
		return 0
	}
	status, _ := p.NewStatus() // empty if it has exited
	return int64(status.VmRSS)
}

// sandboxProcesses returns the processes of each sandbox of a data directory: the sentry, whose command line contains the directory and the
// sandbox ID, and its descendants.
func sandboxProcesses(dataDir string) (map[string]processGroup, error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	roots := recordedGuests(dataDir)
	for _, p := range all {
		if stat, err := p.Stat(); err == nil {
			children[stat.PPID] = append(children[stat.PPID], p.PID)
		}
		args, _ := p.CmdLine() // empty if it has exited
		if len(args) > 0 && filepath.Base(args[0]) == "runsc-sandbox" && strings.Contains(strings.Join(args, " "), filepath.Clean(dataDir)+"/node/") {
			roots[p.PID] = args[len(args)-1] // the engine passes the ID last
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
