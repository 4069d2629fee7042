package memwatch

import (
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/sentry/hostmm"
)

const (
	// BaseHeap is the heap of a sentry with next to no state, in bytes.
	BaseHeap = 16 << 20
	// CallRelease names Heap.Release on a sentry's control socket.
	CallRelease = "Heap.Release"

	// A guest can trigger a collection only if the heap has grown by collectGrowth or collectInterval has passed since the last one.
	collectGrowth   = 8 << 20
	collectInterval = time.Second
)

// Heap returns the sentry's garbage to the host. A save or a restore leaves a lot of it, which must not count against the guest.
// The type is exported because gVisor's control server serves it. It is safe for concurrent use.
type Heap struct {
	mu       sync.Mutex
	released time.Time
	retained int64 // after the last release, in bytes
}

// Release collects garbage and returns the free memory to the host.
func (h *Heap) Release(_, _ *struct{}) error {
	h.release(true)
	return nil
}

// release does so unconditionally with force, and otherwise at a limited rate.
func (h *Heap) release(force bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if force || time.Since(h.released) > collectInterval || heapRetained() > h.retained+collectGrowth {
		debug.FreeOSMemory()
		h.released, h.retained = time.Now(), heapRetained()
	}
}

// heapRetained returns how many bytes the Go runtime has taken from the host and not returned.
func heapRetained() int64 {
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return int64(s[0].Value.Uint64() - s[1].Value.Uint64()) //nolint:gosec // no host has 2^63 bytes
}

// heapObjects returns the size of all objects in the heap, including garbage that has not been collected.
func heapObjects() int64 {
	s := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(s)
	return int64(s[0].Value.Uint64()) //nolint:gosec // no host has 2^63 bytes
}

// AvoidHugeHeap turns off transparent huge pages for the sentry. A partly freed huge page stays charged to the cgroup, so the
// garbage of a save would count against the guest. The setting would also affect the guest's memory, so it is left alone on
// hosts that give huge pages to shared memory.
func AvoidHugeHeap() {
	if shmem, err := hostmm.ReadTransparentHugepageEnum("shmem_enabled"); err == nil && (shmem == "never" || shmem == "deny") {
		_ = unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) // supported since Linux 3.15
	}
}
