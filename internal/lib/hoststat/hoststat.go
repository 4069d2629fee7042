// Package hoststat reads the state of the host's CPUs, memory and file systems. It has no state.
package hoststat

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// HelperProcs is the GOMAXPROCS of a process that serves one sandbox's files.
const HelperProcs = 8

// LimitProcs returns the variable that limits a Go process to n of the host's CPUs. Without it, the runtime allocates threads and caches for
// all of them.
func LimitProcs(n int) string { return "GOMAXPROCS=" + strconv.Itoa(min(n, runtime.NumCPU())) }

// Space is the size of a file system, in bytes. Blocks that are reserved for root are neither used nor free.
type Space struct{ Total, Used, Free int64 }

// Disk returns the space of the file system that contains path.
func Disk(path string) (Space, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return Space{}, fmt.Errorf("read free space of %s: %w", path, err)
	}
	return SpaceOf(&st), nil
}

// SpaceOf returns the space in a result of statfs.
func SpaceOf(st *unix.Statfs_t) Space {
	return Space{Total: int64(st.Blocks) * st.Bsize, Used: int64(st.Blocks-st.Bfree) * st.Bsize, Free: int64(st.Bavail) * st.Bsize} //nolint:gosec // no disk has 2^63 bytes
}

// FreeBytes returns the free space of the file system that contains path.
func FreeBytes(path string) (int64, error) {
	space, err := Disk(path)
	return space.Free, err
}

// Memory is the host's memory, in bytes. Available includes the caches that the kernel can reclaim.
type Memory struct{ Total, Available int64 }

// ReadMemory returns the host's memory. Without /proc/meminfo, only the free memory counts as available.
func ReadMemory() Memory {
	text, _ := os.ReadFile("/proc/meminfo") // handled below
	values := parseMeminfo(text)
	if available, ok := values["MemAvailable"]; ok {
		return Memory{Total: values["MemTotal"], Available: available}
	}
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info)                                                                                          // cannot fail with a valid pointer
	return Memory{Total: int64(info.Totalram) * int64(info.Unit), Available: int64(info.Freeram) * int64(info.Unit)} //nolint:gosec // no host has 2^63 bytes
}

// parseMeminfo returns the values of /proc/meminfo in bytes.
func parseMeminfo(data []byte) map[string]int64 {
	out := make(map[string]int64)
	for line := range bytes.Lines(data) {
		name, rest, found := strings.Cut(string(line), ":")
		fields := strings.Fields(rest)
		if !found || len(fields) == 0 {
			continue
		}
		n, err := strconv.ParseInt(fields[0], 10, 64)
		if err != nil || n < 0 || n > 1<<52 {
			continue
		}
		if len(fields) > 1 && fields[1] == "kB" {
			n *= 1024
		}
		out[name] = n
	}
	return out
}
