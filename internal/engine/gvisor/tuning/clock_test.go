package tuning

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	sentrytime "gvisor.dev/gvisor/pkg/sentry/time"
	"gvisor.dev/gvisor/pkg/sentry/usage"
)

// watchedClocks records whether a guest could read the clocks without a system call.
type watchedClocks struct {
	sentrytime.Clocks
	ready atomic.Bool
}

func (c *watchedClocks) Update(parked bool) sentrytime.UpdateResult {
	r := c.Clocks.Update(parked)
	c.ready.Store(r.MonotonicOk && r.RealtimeOk)
	return r
}

// clockPage returns the page from which a guest reads the time.
func clockPage(t *testing.T) *kernel.VDSOParamPage {
	t.Helper()
	fd, err := unix.MemfdCreate("clocks", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	memory, err := pgalloc.NewMemoryFile(os.NewFile(uintptr(fd), "clocks"), pgalloc.MemoryFileOpts{DisableMemoryAccounting: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(memory.Destroy)
	page, err := memory.Allocate(hostarch.MinPageSize, pgalloc.AllocOpts{Kind: usage.System})
	if err != nil {
		t.Fatal(err)
	}
	return kernel.NewVDSOParamPage(memory, page)
}

func TestCalibrateSoon(t *testing.T) {
	page := clockPage(t)
	for _, saving := range []bool{false, true} { // the clocks of a guest that is being saved are left alone
		synctest.Test(t, func(t *testing.T) {
			keeper, clocks := kernel.NewTimekeeper(), &watchedClocks{Clocks: sentrytime.NewCalibratedClocks(false)}
			keeper.SetClocks(clocks, page)
			defer keeper.Destroy()
			CalibrateSoon(keeper)
			if saving {
				keeper.Pause()
			}
			<-time.After(2 * sampleAfter)
			if ready := clocks.ready.Load(); ready == saving {
				t.Errorf("being saved: %v, clocks ready: %v", saving, ready)
			}
		})
	}
}
