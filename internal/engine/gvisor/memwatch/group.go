package memwatch

import (
	"bytes"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// groupMemory is the sentry's view of its cgroup, which counts all of the guest's host processes. The sentry receives the files open,
// because it cannot reach their paths.
type groupMemory struct {
	limit int64 // without the allowance for files
	usage int   // descriptor of memory.current, or of memory.usage_in_bytes on v1
	stat  int   // of memory.stat
}

// spare returns how much the cgroup allows beyond the guest's memory limit.
func (g groupMemory) spare(guest int64) int64 { return g.limit - guest }

// left returns how many more bytes the cgroup can use. Page cache counts as free, because the host reclaims it.
func (g groupMemory) left() int64 {
	var buf [8 << 10]byte
	used, err := strconv.ParseInt(string(bytes.TrimSpace(readAgain(g.usage, buf[:]))), 10, 64)
	if err != nil {
		return g.limit // the cgroup is being deleted, and the sentry with it
	}
	return g.limit - used + cgroup.PageCache(readAgain(g.stat, buf[:]))
}

// readAgain reads a cgroup file from offset 0.
func readAgain(fd int, buf []byte) []byte {
	n, err := unix.Pread(fd, buf, 0)
	if err != nil {
		return nil
	}
	return buf[:n]
}

// Resize changes the guest's limits. The guest must not have started.
func (w *Watch) Resize(memory, group int64) {
	w.limit, w.group.limit = memory, group
}

// Install wraps system calls, and must precede the creation of the kernel. files are the descriptors by their numbers in sentryproto.
func Install(b sentryproto.Boot, files map[int]int) *Watch {
	const first = sentryproto.MemoryFile
	w := &Watch{
		limit: b.MemoryBytes, group: groupMemory{limit: b.GroupBytes, usage: files[first], stat: files[first+1]},
		cpus: min(b.CPUs, int64(runtime.NumCPU())), notices: &noticeWriter{fd: files[first+2]},
	}
	w.install()
	return w
}
