package hoststat

import (
	"os"
	"strconv"
	"strings"
)

// CPU describes the host's CPUs. All fields are 0 if they cannot be read.
type CPU struct {
	// Busy and Total are the clock ticks of all CPUs since the boot.
	Busy, Total int64
	// CPUs is their number, and Runnable that of the threads that run or wait for one.
	CPUs, Runnable int
}

// ReadCPU reads /proc/stat.
func ReadCPU() CPU {
	stat, _ := os.ReadFile("/proc/stat") // ParseCPU accepts an empty file
	return ParseCPU(stat)
}

// ParseCPU parses the content of /proc/stat.
func ParseCPU(stat []byte) CPU {
	var c CPU
	for line := range strings.Lines(string(stat)) {
		switch name, rest, _ := strings.Cut(line, " "); {
		case name == "cpu":
			c.Busy, c.Total = sumTicks(strings.Fields(rest))
		case strings.HasPrefix(name, "cpu"):
			c.CPUs++
		case name == "procs_running":
			c.Runnable, _ = strconv.Atoi(strings.TrimSpace(rest)) // the kernel writes a number
		}
	}
	return c
}

// sumTicks adds up the columns of a CPU. Guest time is already included in user time.
func sumTicks(columns []string) (busy, total int64) {
	if len(columns) < 5 {
		return 0, 0
	}
	for i, column := range columns[:min(len(columns), 8)] {
		n, err := strconv.ParseInt(column, 10, 64)
		if err != nil || n < 0 {
			return 0, 0
		}
		total += n
		if i != 3 && i != 4 { // idle and iowait
			busy += n
		}
	}
	return busy, total
}
