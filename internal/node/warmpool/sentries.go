package warmpool

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// The number of prestarted sentries follows the largest recent burst of starts, with a minimum.
const (
	minPrestarted = 4
	burstGap      = time.Second / 2 // a longer time between two starts ends a burst
	burstKept     = 10 * time.Minute
)

// SentryPool decides how many sentries are prestarted, and with which size. Set its fields before first use.
type SentryPool struct {
	Parker  engine.Prestarter // nil if the engine cannot prestart
	Max     int               // 0 disables prestarting
	Timeout time.Duration     // limits one prestart
	Log     *slog.Logger

	mu   sync.Mutex
	at   time.Time // of the last start
	cpu  int64     // its size in millicores, which prestarted sentries get
	busy bool      // a prestart is in flight

	burst, peak       int // starts in the current burst, and the largest recent burst
	burstAt, peakedAt time.Time
}

// Launched records a start. A background start sets only the size and the time, and is not part of a burst.
func (l *SentryPool) Launched(milliCPU int64, waited bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := time.Now()
	l.at, l.cpu = at, milliCPU
	if !waited {
		return
	}
	if at.Sub(l.burstAt) > burstGap {
		l.burst = 0
	}
	l.burst, l.burstAt = l.burst+1, at
	if l.burst >= l.peak || at.Sub(l.peakedAt) > burstKept {
		l.peak, l.peakedAt = l.burst, at
	}
}

// wanted returns how many sentries to prestart. The caller holds the lock.
func (l *SentryPool) wanted(limit int) int {
	if time.Since(l.peakedAt) > burstKept {
		return min(minPrestarted, limit)
	}
	return min(max(minPrestarted, l.peak), limit)
}

// SentryState is the state of the prestarted sentries. Have and Want are the actual and desired numbers for the size that was started last, and
// All includes other sizes. Starting means that a prestart is in flight. StartedAt is when a guest was last started.
type SentryState struct {
	Have, Want, All int

	Starting  bool
	StartedAt time.Time
}

// State returns the actual and desired numbers of prestarted sentries.
func (l *SentryPool) State() SentryState {
	if l.Parker == nil || l.Max == 0 {
		return SentryState{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return SentryState{All: l.Parker.Prestarted(0), Have: l.Parker.Prestarted(l.cpu), Want: l.wanted(l.Max), Starting: l.busy, StartedAt: l.at}
}

// Bytes returns the memory of all prestarted sentries.
func (l *SentryPool) Bytes() int64 {
	if l.Parker == nil {
		return 0
	}
	return l.Parker.PrestartedBytes()
}

// Prestart prestarts one sentry, or on a large host several concurrently.
func (l *SentryPool) Prestart(ctx context.Context) {
	l.mu.Lock()
	cpu, mine := l.cpu, l.Parker != nil && !l.busy
	l.busy = l.busy || mine
	wanted := l.wanted(l.Max)
	l.mu.Unlock()
	if !mine {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, l.Timeout)
	defer cancel()
	var wave errgroup.Group
	for range max(1, min(types.ScaleByCPUs(1, runtime.GOMAXPROCS(0)), wanted-l.Parker.Prestarted(cpu))) {
		wave.Go(func() error { return l.Parker.Prestart(ctx, cpu) })
	}
	err := wave.Wait()
	l.mu.Lock()
	l.busy = false
	if err != nil {
		l.at = time.Now().Add(prestartRetry) // as after a start
	}
	l.mu.Unlock()
	if err != nil && ctx.Err() == nil {
		l.Log.InfoContext(ctx, "sentry not prestarted", slog.Any("err", err))
	}
}

// prestartRetry is the delay after a failed prestart.
const prestartRetry = 10 * time.Second

// StopAll stops all prestarted sentries.
func (l *SentryPool) StopAll(ctx context.Context) {
	if l.Parker != nil {
		l.Parker.StopPrestarted(ctx)
	}
}
