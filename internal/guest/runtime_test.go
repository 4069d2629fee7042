package guest

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

const asAllocator = "as-allocator"

// runAsAllocator allocates 256 MiB, of which at most 16 are live.
func runAsAllocator() {
	TuneRuntime()
	live := make([][]byte, 512)
	for i := range 16 * len(live) {
		live[i%len(live)] = make([]byte, 32<<10)
		runtime.Gosched() // as for I/O
	}
	runtime.KeepAlive(live)
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	_, _ = fmt.Fprintln(os.Stdout, debug.SetGCPercent(-1), stats.HeapSys>>20, stats.NumGC)
}

func TestOnlyAllocationsStartCollections(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], asAllocator)
	// The pacer decides when a collection starts. How far the heap grows during a concurrent one depends on the host's scheduler.
	cmd.Env = append(os.Environ(), "GODEBUG=gcstoptheworld=1")
	out, err := cmd.Output()
	var percent, peakMiB, collections int
	if err == nil {
		_, err = fmt.Sscan(string(out), &percent, &peakMiB, &collections)
	}
	if err != nil {
		t.Fatal(err)
	}
	if percent >= 0 {
		t.Errorf("GOGC is %d, so the runtime also collects periodically", percent)
	}
	if peakMiB > 48 || collections > 150 {
		t.Errorf("the heap reached %d MiB, with %d collections; want it to follow the live size", peakMiB, collections)
	}
	t.Logf("%d MiB, %d collections", peakMiB, collections)
}

func TestRestoreDoesNotReleaseMemory(t *testing.T) {
	for idle, want := range map[time.Duration]bool{0: true, time.Hour: false} {
		var r idleReleaser
		if r.release(time.Now().Add(-idle)); (r.freed > 0) != want {
			t.Errorf("after %v: released is %t, want %t", idle, !want, want)
		}
	}
}
