package agent

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// The leading server enforces sandbox timeouts with Pause and Kill, because it knows of all open requests. The node acts on its own in
// three cases: the timeout was set to zero, no server responds, or the server has not acted long after the expiry.

// serverEnforcesUntil returns until when a server enforces timeouts, or zero if none does.
func (a *Agent) serverEnforcesUntil() time.Time {
	if t := a.serverExpiryUntil.Load(); t != nil {
		return *t
	}
	return time.Time{}
}

// setServerEnforces records for how long from now a server enforces timeouts.
func (a *Agent) setServerEnforces(lasts time.Duration) {
	var until time.Time
	if lasts > 0 {
		until = now().Add(lasts)
	}
	before := a.serverEnforcesUntil()
	a.serverExpiryUntil.Store(&until)
	if until.Before(before) {
		a.wakeReconciler()
	}
}

// expiryReason returns why a sandbox expired.
func expiryReason(r *journal.Record) string {
	if r.IdleTimeout {
		return fmt.Sprintf("idle for %s", r.Timeout)
	}
	return "timeout"
}

// timedOut returns the final state of an expired sandbox.
func timedOut(reason string) journal.Ending {
	return journal.Ending{State: types.StateDeleted, Reason: reason, Type: "timed_out"}
}

// activeSandboxes returns the running sandboxes with an idle timeout that have activity which no proxy sees.
func (a *Agent) activeSandboxes(ctx context.Context) []string {
	a.readNetworkUse(ctx, a.instances()...)
	var out []string
	for _, in := range a.instances() {
		if in.isActive(a.cfg.IdleCPUPercent) {
			out = append(out, string(in.id))
		}
	}
	return out
}

// isActive reports whether a sandbox uses at least percent of a core, has a local connection, or has just received traffic from its
// network. If percent is 0 or less, CPU usage is ignored.
func (in *instance) isActive(percent float64) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.isActiveLocked(percent)
}

func (in *instance) isActiveLocked(percent float64) bool {
	if !in.rec.IdleTimeout || in.rec.State != types.StateRunning {
		return false
	}
	for c := range in.conns {
		if c.unseen() {
			return true
		}
	}
	return in.rec.Frozen() || now().Before(in.busyUntil) || percent > 0 && float64(in.samples.newest()) >= percent
}

// checkIdle rejects the idle expiry of an active sandbox. The server decided on a report that is seconds old.
func (a *Agent) checkIdle(ctx context.Context, in *instance) error {
	if r := in.record(); !r.IdleTimeout || r.State != types.StateRunning {
		return nil
	}
	if a.cfg.IdleCPUPercent > 0 {
		if err := a.sampleOne(ctx, in); err != nil {
			a.log.DebugContext(ctx, "sandbox not sampled", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		}
	}
	a.readNetworkUse(ctx, in)
	if !in.isActive(a.cfg.IdleCPUPercent) {
		return nil
	}
	a.wakeReporters() // report the activity
	return errdefs.Conflictf("sandbox %s is in use", in.id)
}

// newest returns the CPU usage of the latest sample in percent of a core, or 0 if there is none.
func (s *samples) newest() float32 {
	n := len(s.points)
	if n == 0 {
		return 0
	}
	return s.points[(s.oldest+n-1)%n].cpuPercent
}

// setExpireNow records whether a caller has requested immediate expiry.
func (in *instance) setExpireNow(wanted bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.expireNow = wanted
}
