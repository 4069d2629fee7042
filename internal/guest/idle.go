package guest

import (
	"net/http"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	// idleDelay is how long the agent must be idle before it releases memory.
	idleDelay = 2 * time.Second
	// maxLateness is how late the timer of a running sandbox is expected to be.
	maxLateness = time.Second
	// minReleaseBytes is the minimum allocated since the last release that makes another worthwhile.
	minReleaseBytes = 1 << 20
)

// idleReleaser returns memory to the OS when the agent becomes idle after work. Its timer runs only then.
type idleReleaser struct {
	mu     sync.Mutex
	active int
	timer  *time.Timer
	freed  uint64 // total bytes allocated at the last release
	wg     sync.WaitGroup
}

// begin and end bracket a request.
func (r *idleReleaser) begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active++
	if r.timer != nil && r.timer.Stop() {
		r.wg.Done()
	}
	r.timer = nil
}

func (r *idleReleaser) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.active--; r.active > 0 || allocated()-r.freed < minReleaseBytes {
		return
	}
	r.wg.Add(1)
	since := time.Now()
	r.timer = time.AfterFunc(idleDelay, func() {
		defer r.wg.Done()
		r.release(since)
	})
}

// release does nothing if the timer is late. The sandbox has then just been restored, and a client is waiting for it.
func (r *idleReleaser) release(idleSince time.Time) {
	r.mu.Lock()
	if r.active > 0 || time.Since(idleSince) > idleDelay+maxLateness {
		r.mu.Unlock()
		return
	}
	r.timer, r.freed = nil, allocated()
	r.mu.Unlock()
	runtime.GC() // emptying a sync.Pool takes two collections
	debug.FreeOSMemory()
}

// stop waits for a running release and prevents further ones.
func (r *idleReleaser) stop() {
	r.begin()
	r.wg.Wait()
}

// around tracks the requests to next.
func (r *idleReleaser) around(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.begin()
		defer r.end()
		next.ServeHTTP(w, req)
	})
}

// allocated returns the cumulative number of bytes allocated.
func allocated() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
