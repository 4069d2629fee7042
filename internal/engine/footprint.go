package engine

import (
	"bytes"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Meter is an Engine that can measure its guests cheaply.
type Meter interface {
	// Footprint returns what a guest uses of the host, or ErrNotFound. Unlike Stats, it never waits for the guest. It may be called
	// concurrently with any other method.
	Footprint(id types.SandboxID) (Footprint, error)
}

// Footprint is a guest's use of the host, including the overhead of its runtime.
type Footprint struct {
	// MemoryBytes and DiskBytes are those of Stats.
	MemoryBytes, DiskBytes int64
	// WrittenBytes counts the guest's writes to any of the host's disks.
	WrittenBytes int64
}

// WrittenBytes returns how many bytes a process has written to disks, or 0 if the kernel does not count them.
func WrittenBytes(pid int) (n int64) {
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)) // the process may have exited
	_, rest, _ := bytes.Cut(raw, []byte("\nwrite_bytes:"))
	_, _ = fmt.Sscan(string(rest), &n) // n stays 0
	return n
}
