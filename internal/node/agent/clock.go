package agent

import (
	"context"
	"crypto/rand"
	"log/slog"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

const (
	// minClockStep is the smallest change of the host's clock that is treated as a step. Smaller changes are harmless.
	minClockStep = 2 * time.Second
	// shiftConcurrency is how many timeouts are adjusted concurrently, so that their writes share journal transactions.
	shiftConcurrency = 128
)

// clock detects steps of the host's wall clock. Records store wall-clock times because they outlive the process, but a step must not change
// how long a sandbox lives.
type clock struct {
	lock chan struct{} // capacity 1; held while comparing the clocks and adjusting timeouts
	read func() (wall time.Time, mono time.Duration)
	boot string
	wall time.Time
	mono time.Duration
}

func newClock(sinceBoot func() (string, time.Duration)) *clock {
	c := &clock{lock: make(chan struct{}, 1)}
	boot, up := sinceBoot()
	born := time.Now() // includes the monotonic reading
	c.boot = boot
	c.read = func() (time.Time, time.Duration) {
		t := time.Now()
		return t.Round(0), up + t.Sub(born)
	}
	c.wall, c.mono = c.read()
	return c
}

// sinceBoot returns the host's boot ID and monotonic clock. If it cannot read them, it returns a random ID, so that records of an earlier
// process are not compared with this clock.
func sinceBoot() (id string, up time.Duration) {
	var ts unix.Timespec
	raw, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil || unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) != nil {
		return rand.Text(), 0
	}
	return strings.TrimSpace(string(raw)), time.Duration(ts.Nano())
}

// reading returns the clock in the form that records store.
func (c *clock) reading() journal.Clock {
	wall, mono := c.read()
	return journal.Clock{Boot: c.boot, Ahead: time.Duration(wall.UnixNano()) - mono}
}

// since returns how far the clock was stepped since an earlier reading, or 0 if the step is unknown or harmless.
func (c *clock) since(then journal.Clock) time.Duration {
	at := c.reading()
	if d := at.Ahead - then.Ahead; at.Boot == then.Boot && d.Abs() >= minClockStep {
		return d
	}
	return 0
}

// step returns how far the wall clock has moved relative to the monotonic clock since the last call.
//
// Preconditions: the caller holds the lock or has exclusive access.
func (c *clock) step(wall time.Time, mono time.Duration) time.Duration {
	d := wall.Sub(c.wall) - (mono - c.mono)
	c.wall, c.mono = wall, mono
	if d.Abs() < minClockStep {
		return 0
	}
	return d
}

// syncClock shifts all deadlines if the host's clock was stepped. Call it before reading or setting a deadline.
func (a *Agent) syncClock(ctx context.Context) {
	select {
	case a.clock.lock <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-a.clock.lock }()
	d := a.clock.step(a.clock.read())
	if d == 0 {
		return
	}
	a.log.WarnContext(ctx, "host clock changed, adjusting sandbox timeouts", slog.Duration("by", d))
	a.shiftDeadlines(context.WithoutCancel(ctx), d) // no later call detects this step again
}

// shiftDeadlines shifts sandbox timeouts and retry times by d.
func (a *Agent) shiftDeadlines(ctx context.Context, d time.Duration) {
	a.pools.ShiftTimes(d)
	if until := a.serverEnforcesUntil(); !until.IsZero() {
		until = until.Add(d)
		a.serverExpiryUntil.Store(&until)
	}
	var g errgroup.Group
	g.SetLimit(shiftConcurrency)
	for _, in := range a.instances() {
		in.mu.Lock()
		in.retryAt, in.usedAt = shifted(in.retryAt, d), shifted(in.usedAt, d)
		in.mu.Unlock()
		g.Go(func() error {
			if err := a.shiftExpiry(ctx, in); err != nil {
				a.log.WarnContext(ctx, "sandbox timeout not adjusted", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
			}
			return nil
		})
	}
	_ = g.Wait() // errors are logged above
}

// shiftExpiry shifts a sandbox's timeout by the clock steps since it was written.
func (rg *registry) shiftExpiry(ctx context.Context, in *instance) error {
	if err := in.lock(ctx, opUpdate); err != nil {
		return err
	}
	defer rg.release(in)
	return rg.shiftExpiryLocked(ctx, in)
}

// shiftExpiryLocked is shiftExpiry for a caller that holds in.op. The new timeout applies even if the write fails, because the record stores the clock
// that its times refer to. After a reboot there is no reference to compare with.
func (rg *registry) shiftExpiryLocked(ctx context.Context, in *instance) error {
	r := in.record()
	d := rg.clock.since(r.Clock)
	if d == 0 || r.State.Ended() || r.State == types.StatePaused { // a paused sandbox gets a new timeout on resume
		return nil
	}
	r.EndAt, r.Deadline, r.FrozenAt, r.Clock = shifted(r.EndAt, d), shifted(r.Deadline, d), shifted(r.FrozenAt, d), rg.clock.reading()
	in.set(&r)
	if r.State != types.StateRunning || r.EndAt.IsZero() {
		return nil // written with the next state change
	}
	return rg.apply(ctx, in, r, transition{event: "timeout_set"})
}

// checkExpired rejects an expiry that is not yet due by this host's clock, which may differ from the server's. The caller must not hold in.op.
func (a *Agent) checkExpired(ctx context.Context, in *instance) error {
	a.syncClock(ctx)
	r := in.record()
	if r.Frozen() {
		return errdefs.Conflictf("sandbox %s is frozen, so its timeout is suspended", in.id)
	}
	if left := r.EndAt.Sub(now()); r.State == types.StateRunning && !r.EndAt.IsZero() && left > minClockStep {
		return errdefs.Conflictf("sandbox %s has %s left by the clock of node %s", in.id, left.Round(time.Millisecond), a.node)
	}
	return nil
}

// stamp records the current clock in a record that has new deadlines, and shifts the deadlines that it takes over from the old record.
func (c *clock) stamp(old, r *journal.Record) {
	end, deadline := r.EndAt.Equal(old.EndAt), r.Deadline.Equal(old.Deadline)
	if end && deadline || r.Clock != old.Clock {
		return
	}
	d := c.since(old.Clock)
	if end {
		r.EndAt = shifted(r.EndAt, d)
	}
	if deadline {
		r.Deadline = shifted(r.Deadline, d)
	}
	r.Clock = c.reading()
}

// shifted returns t shifted by d. The zero time stays zero.
func shifted(t time.Time, d time.Duration) time.Time {
	if t.IsZero() {
		return t
	}
	return t.Add(d)
}
