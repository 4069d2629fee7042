package daemon

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/expiry"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// expiryLoop expires the sandboxes of a control plane.
type expiryLoop struct {
	*server.Server
	loop    *expiry.Loop
	leading prometheus.Gauge
}

func newExpiryLoop(cfg *config.Config, ctl *server.Server, log *slog.Logger, reg prometheus.Registerer) *expiryLoop {
	loop := expiry.New(expiry.Config{
		Cluster: dueSandboxes{ctl}, Log: log,
		Policy: expiry.Policy{PauseGrace: cfg.LifecyclePauseGrace, Recheck: cfg.LifecycleRecheck},
	})
	return &expiryLoop{Server: ctl, loop: loop, leading: lifecycleMetrics(reg, loop)}
}

// lifecycleMetrics registers the expiry loop's metrics and returns the leadership gauge.
func lifecycleMetrics(reg prometheus.Registerer, loop *expiry.Loop) prometheus.Gauge {
	with, s := promauto.With(reg), loop.Stats()
	for result, n := range map[string]func() int64{
		"killed": s.Killed.Load, "paused": s.Paused.Load, "refused": s.Refused.Load, "failed": s.Failed.Load,
	} {
		with.NewCounterFunc(prometheus.CounterOpts{
			Name: "cloister_lifecycle_decisions_total", Help: "Total number of sandbox expiry decisions, by result.",
			ConstLabels: prometheus.Labels{"result": result},
		}, func() float64 { return float64(n()) })
	}
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_lifecycle_waiting_sandboxes", Help: "Number of sandboxes with a scheduled expiry.",
	}, func() float64 { return float64(loop.Waiting()) })
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_lifecycle_last_run_timestamp_seconds", Help: "Time of the last check for expired sandboxes, or 0 if there has been none.",
	}, func() float64 { return time.Duration(s.LastRun.Load()).Seconds() })
	lag := with.NewHistogram(prometheus.HistogramOpts{
		Name: "cloister_lifecycle_lag_seconds", Help: "Delay between a sandbox's expiry time and the decision to kill or pause it.",
		Buckets: []float64{.001, .005, .01, .05, .1, .25, .5, 1, 2.5, 5, 10, 60},
	})
	s.Lag = func(d time.Duration) { lag.Observe(d.Seconds()) }
	return with.NewGauge(prometheus.GaugeOpts{
		Name: "cloister_lifecycle_leading", Help: "1 if this server is the leader for sandbox expiry, otherwise 0.",
	})
}

// run enforces timeouts until ctx is done. Nodes enforce fixed timeouts themselves at other times.
func (l *expiryLoop) run(ctx context.Context) {
	l.Sandboxes.Follow(l.loop.Observe)
	l.Sandboxes.SetLeader(true)
	l.leading.Set(1)
	l.loop.Lead(ctx)
	l.leading.Set(0)
	l.Sandboxes.SetLeader(false)
}

// dueSandboxes adapts the server to the expiry loop.
type dueSandboxes struct{ *server.Server }

// Item returns a sandbox's expiry state and activity.
func (d dueSandboxes) Item(id types.SandboxID) (expiry.Item, bool) {
	due, ok := d.Sandboxes.Expiry(id)
	return expiry.Item{
		Sandbox: due.Sandbox, Known: due.Known,
		Activity: expiry.Activity{Open: due.Open, Last: due.Last, Busy: due.Busy, Complete: due.Complete},
	}, ok
}

// Kill kills an expired sandbox.
func (d dueSandboxes) Kill(ctx context.Context, v expiry.Verdict) error {
	return d.Sandboxes.Expire(ctx, decision(v))
}

// Pause pauses an expired sandbox.
func (d dueSandboxes) Pause(ctx context.Context, v expiry.Verdict) error {
	return d.Sandboxes.PauseExpired(ctx, decision(v))
}

func decision(v expiry.Verdict) sandboxes.Decision {
	return sandboxes.Decision{ID: v.ID, Generation: v.Generation, Reason: v.Reason, Forced: v.Forced}
}
