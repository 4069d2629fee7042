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

// sharedDisk divides its throughput among the writes in flight.
type sharedDisk struct {
	perSecond int64
	writers   atomic.Int64
}

func (d *sharedDisk) write(ctx context.Context, bytes int64) bool {
	const step = 100 * time.Millisecond
	if !retry.Wait(ctx, 300*time.Millisecond) { // CPU time, of which each slot has its own
		return false
	}
	d.writers.Add(1)
	defer d.writers.Add(-1)
	for ; bytes > 0; bytes -= d.perSecond / int64(time.Second/step) / d.writers.Load() {
		if !retry.Wait(ctx, step) {
			return false
		}
	}
	return true
}

// savedOn returns how many sandboxes are saved completely in 90 seconds.
func savedOn(t *testing.T, perSecond int64, sizes []Size, slots int) int64 {
	t.Helper()
	var saved atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		disk := &sharedDisk{perSecond: perSecond}
		plan, jobs := New(sizes, Limits{Slots: slots, MemoryBy: time.Now().Add(80 * time.Second), Free: func() int64 { return 1 << 50 }})
		var all sync.WaitGroup
		for i, j := range jobs {
			all.Go(func() {
				defer j.Done()
				g, err := j.AwaitFiles(ctx)
				if err != nil || !disk.write(ctx, sizes[i].Files) {
					return
				}
				if g.Stage {
					if _, err := j.AwaitMemory(ctx); err != nil || !disk.write(ctx, sizes[i].Memory) {
						return
					}
				}
				saved.Add(1)
			})
		}
		plan.Run()
		all.Wait()
	})
	return saved.Load()
}

func TestMoreCPUsSaveNoFewerSandboxes(t *testing.T) {
	for name, tt := range map[string]struct {
		perSecond int64
		size      Size
	}{
		"memory":      {250 * mib, Size{Memory: 300 * mib}},
		"much memory": {1000 * mib, Size{Memory: 1000 * mib}},
		"files":       {125 * mib, Size{Files: 150 * mib}},
	} {
		sizes := slices.Repeat([]Size{tt.size}, 200)
		few := savedOn(t, tt.perSecond, sizes, 4)
		for _, slots := range []int{96, 192} {
			if many := savedOn(t, tt.perSecond, sizes, slots); many < few*9/10 {
				t.Errorf("%s: %d slots save %d sandboxes, and 4 slots %d", name, slots, many, few)
			}
		}
	}
}

func TestFastDiskUsesAllCPUs(t *testing.T) {
	sizes := slices.Repeat([]Size{{Memory: 100 * mib}}, 1000)
	if saved := savedOn(t, 4000*mib, sizes, 96); saved != 1000 {
		t.Errorf("saved %d sandboxes", saved)
	}
}
