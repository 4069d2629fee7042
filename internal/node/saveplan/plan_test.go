package saveplan

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const mib = 1 << 20

// host simulates a disk. Its saves take a fixed time, and a millisecond per MiB.
type host struct {
	free, files, memory, overflows atomic.Int64
}

func (h *host) write(ctx context.Context, bytes int64, fixed time.Duration) bool {
	if !retry.Wait(ctx, fixed+time.Duration(bytes/mib)*time.Millisecond) {
		return false
	}
	if h.free.Add(-bytes) < 0 {
		h.overflows.Add(1)
	}
	return true
}

func (h *host) save(ctx context.Context, j *Job, s Size) {
	const files, memory = 150 * time.Millisecond, 375 * time.Millisecond
	defer j.Done()
	defer h.free.Add(s.Files) // the guest stops
	g, err := j.AwaitFiles(ctx)
	if err == nil && !g.Stage && g.NoMemory == nil && h.write(ctx, s.Files+s.Memory, memory) {
		h.files.Add(1)
		h.memory.Add(1)
		return
	}
	if err != nil || !h.write(ctx, s.Files, files) {
		return
	}
	if h.files.Add(1); !g.Stage {
		return
	}
	if _, err := j.AwaitMemory(ctx); err == nil && h.write(ctx, s.Files+s.Memory, memory) {
		h.free.Add(s.Files)
		h.memory.Add(1)
	}
}

func TestFilesComeFirst(t *testing.T) {
	some := func(n int, files, memory int64) []Size { return slices.Repeat([]Size{{files * mib, memory * mib}}, n) }
	for name, tt := range map[string]struct {
		sizes               []Size
		free, files, memory int64
	}{
		"plenty":                    {some(20, 10, 100), 1e5, 20, 20},
		"too little time":           {some(1000, 0, 11), 1e5, 1000, 400},
		"room for three":            {some(4, 0, 450), 1527, 4, 3},
		"no room for second copies": {some(10, 200, 10), 600, 10, 10},
		"large files":               {slices.Concat(some(5, 0, 100), some(1, 800, 500)), 1000, 6, 5},
		"no room for memory":        {some(10, 20, 100), 50, 10, 0},
		"endless files":             {slices.Concat(some(4, 1e6, 10), some(50, 1, 10)), 1e8, 50, 50},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
				defer cancel()
				h := &host{}
				h.free.Store(tt.free * mib)
				plan, jobs := New(tt.sizes, Limits{Slots: 4, MemoryBy: time.Now().Add(80 * time.Second), Free: h.free.Load})
				var all sync.WaitGroup
				for i, j := range jobs {
					all.Go(func() { h.save(ctx, j, tt.sizes[i]) })
				}
				plan.Run()
				all.Wait()
				if h.files.Load() != tt.files || h.memory.Load() < tt.memory || h.overflows.Load() > 0 {
					t.Errorf("files of %d, memory of %d, %d overflows; want %d, at least %d and none", h.files.Load(), h.memory.Load(), h.overflows.Load(), tt.files, tt.memory)
				}
				f := Predict(tt.sizes, tt.free*mib, 4)
				if warns := f.FilesOnly+f.Unsaved > 0 || f.Time > 90*time.Second; warns != (int(h.memory.Load()) < len(tt.sizes)) {
					t.Errorf("forecast %+v, but the memory of %d was saved", f, h.memory.Load())
				}
			})
		})
	}
}
