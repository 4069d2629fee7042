package agent

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

const (
	// countAfter is the CPU time after which a sample also reads the counters. Those of an idle guest do not change.
	countAfter = 10 * time.Millisecond
	// saveMeterEvery limits the writes for a sandbox's measurements, and so what a crash of the daemon loses of its waits and peaks.
	saveMeterEvery = 30 * time.Second
	// commandsTimeout limits how long a guest that does not respond delays its pause or kill.
	commandsTimeout = time.Second
)

// occasion is why a guest is measured.
type occasion uint8

const (
	periodic occasion = iota
	// final precedes a save or a stop.
	final
)

// measure reads a guest's resource usage, and adds it to the sandbox's activity.
func (gs *guests) measure(ctx context.Context, in *instance, why occasion) (reading, error) {
	in.mu.Lock()
	incarnation, counted, hasRules := in.incarnation, in.meter.countedCPU, !in.rec.AllowInternet && !in.rec.Warm
	in.mu.Unlock()
	st, err := gs.engine.Stats(ctx, in.id)
	if err != nil {
		return reading{}, fmt.Errorf("read resource usage of sandbox %s: %w", in.id, err)
	}
	r := reading{Stats: st, guest: gs.guestNumber(st.Guest), waited: gs.cpu.Waited(in.id)}
	worked := why == final || (st.CPUTime-counted).Abs() >= countAfter && !in.saving()
	if host, ok := gs.cpu.(engine.Accountant); ok && worked {
		r.counters = new(host.Counters(in.id))
	}
	if why == final {
		gs.measureDrops(ctx)
	}
	if why == final || worked && hasRules {
		gs.measureEgress(ctx, in)
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.incarnation == incarnation && st.Guest != 0 { // otherwise its cgroup is gone
		in.meter.add(&r, in.rec.Resources)
	}
	return r, nil
}

// measureEgress counts the new denials in a sandbox's egress log.
func (gs *guests) measureEgress(ctx context.Context, in *instance) {
	if gs.egressFilter == nil {
		return
	}
	in.mu.Lock()
	after := in.meter.EgressAt
	in.mu.Unlock()
	entries, err := gs.egressFilter.Read(in.id, after, math.MaxInt)
	if err != nil {
		gs.log.WarnContext(ctx, "denied connections not counted", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.meter.addEgress(entries)
}

// measureDrops counts the new drops at the connection limits, for all guests.
func (gs *guests) measureDrops(ctx context.Context) {
	drops, err := gs.network.TakeDrops()
	if err != nil {
		gs.log.DebugContext(ctx, "dropped connections not counted", slog.Any("err", err))
	}
	for id, n := range drops {
		gs.metrics.drops.Add(float64(n))
		if in, ok := gs.get(id); ok {
			in.mu.Lock()
			in.meter.Pending.Dropped, in.meter.unsaved = in.meter.Pending.Dropped+n, true
			in.mu.Unlock()
		}
	}
}

// saveMeter writes a sandbox's measurements to the journal, unless they were written within minAge or an operation is in flight.
func (rg *registry) saveMeter(ctx context.Context, in *instance, minAge time.Duration) {
	in.mu.Lock()
	due := in.meter.unsaved && now().Sub(in.meter.savedAt) >= minAge && in.rec.State == types.StateRunning
	in.mu.Unlock()
	if !due || !in.tryLock(opUpdate) {
		return
	}
	defer rg.release(in)
	if err := rg.put(ctx, in, in.record()); err != nil {
		rg.log.DebugContext(ctx, "measurements not saved", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}

// collectCommands adds the guest's account of its commands to the sandbox's activity, if the guest gives one.
//
// Preconditions: the caller holds in.op.
func (gs *guests) collectCommands(ctx context.Context, in *instance, phase engine.Phase) {
	in.mu.Lock()
	r, untouched := in.rec, in.meter.untouched
	in.mu.Unlock()
	log := &activity.CommandLog{}
	if !untouched {
		if r.State != types.StateRunning || r.Frozen() || r.BuildID != "" || !in.alive() {
			return
		}
		defer gs.cpu.Prioritize(in.id, phase)()
		var err error
		if log, err = gs.guestCommands(ctx, in, r.Metadata[types.KeyCommandText] != ""); err != nil {
			gs.log.DebugContext(ctx, "commands not read", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
			return
		}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.meter.Pending.Commands = log
}

func (gs *guests) guestCommands(ctx context.Context, in *instance, withText bool) (*activity.CommandLog, error) {
	ctx, cancel := context.WithTimeout(ctx, commandsTimeout)
	defer cancel()
	body, err := gs.guestGet(ctx, in, fmt.Sprintf("/commands?text=%t", withText), activity.MaxLogBytes)
	if err != nil {
		return nil, err
	}
	log, err := activity.ParseCommands(body)
	if err != nil || withText {
		return log, err
	}
	return log.WithoutText(), nil
}

// saveMeters writes what the next process could not read again.
func (a *Agent) saveMeters(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	for _, in := range a.instances() {
		waited := a.guests.cpu.Waited(in.id)
		in.mu.Lock()
		in.meter.addWait(waited)
		in.mu.Unlock()
		a.saveMeter(ctx, in, 0)
	}
}

// skipPeak excludes the kernel's current peak, which may be that of a save.
func (gs *guests) skipPeak(in *instance) {
	if host, ok := gs.cpu.(engine.Accountant); ok {
		peak := host.Counters(in.id).PeakBytes
		in.mu.Lock()
		defer in.mu.Unlock()
		in.meter.Counters.PeakBytes = peak
	}
}
