package warmpool

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestPrestartAfterBurst checks that the number of prestarted sentries follows the largest burst for a few minutes.
func TestPrestartAfterBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l SentryPool
		want := func(when string, n int) {
			t.Helper()
			if got := l.wanted(12); got != n {
				t.Errorf("%s: %d, want %d", when, got, n)
			}
		}
		want("before the first start", 4)
		for range 20 {
			l.Launched(1000, false)
		}
		want("after starts that nobody waited for", 4)
		for range 7 {
			l.Launched(1000, true)
		}
		want("after seven at once", 7)
		<-time.After(time.Minute)
		l.Launched(1000, true)
		want("a minute and a start later", 7)
		<-time.After(burstKept)
		want("ten minutes later", 4)
		for range 30 {
			l.Launched(1000, true)
		}
		want("after more than there may be", 12)
	})
}

// slowParker needs a second for each prestart.
type slowParker struct {
	engine.Prestarter
	have atomic.Int64
}

func (p *slowParker) Prestarted(int64) int { return int(p.have.Load()) }

func (p *slowParker) Prestart(context.Context, int64) error {
	<-time.After(time.Second)
	p.have.Add(1)
	return nil
}

func TestPrestartsFollowTheCPUs(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for cpus, want := range map[int]time.Duration{2: 30 * time.Second, 96: 3 * time.Second} {
		runtime.GOMAXPROCS(cpus)
		synctest.Test(t, func(t *testing.T) {
			l, start := &SentryPool{Parker: &slowParker{}, Max: 100, Timeout: time.Minute}, time.Now()
			for range 30 {
				l.Launched(1000, true)
			}
			for l.State().Have < 30 {
				l.Prestart(t.Context())
			}
			if took := time.Since(start); took != want || l.State().Have != 30 {
				t.Errorf("%d CPUs: %d sentries after %s, want 30 after %s", cpus, l.State().Have, took, want)
			}
		})
	}
}

// A fork of ten is one burst, also on a host where it takes more than a second.
func TestSlowBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l SentryPool
		for range 10 {
			l.Launched(1000, true)
			<-time.After(150 * time.Millisecond)
		}
		if got := l.wanted(12); got != 10 {
			t.Errorf("wants %d sentries after ten starts in a row", got)
		}
	})
}
