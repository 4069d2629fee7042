package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// A node checks its host less often if that would take more than 1% of the time, as with the large rulesets of Kubernetes.
const (
	minHostCheckInterval = 5 * time.Second
	maxHostCheckInterval = 30 * time.Second
)

// hostWatch tracks the problems of a node's host.
type hostWatch struct {
	cfg     *config.Config
	network *guestnet.Manager
	log     *slog.Logger
	kernel  preflight.KernelWatch
	// atStart has the problems that last until the daemon is replaced.
	atStart []client.HostProblem

	// repairMu is held during a repair.
	repairMu     sync.Mutex
	repairFailed bool

	mu    sync.Mutex
	found []client.HostProblem
}

// run checks the host until ctx is done, and logs each new problem.
func (w *hostWatch) run(ctx context.Context) {
	for {
		began := time.Now()
		found := w.check(ctx)
		w.mu.Lock()
		before := w.found
		w.found = found
		w.mu.Unlock()
		for _, p := range found {
			if !slices.Contains(before, p) {
				w.log.WarnContext(ctx, "a host check failed", slog.String("check", p.Check), slog.String("detail", p.Detail), slog.String("remedy", p.Remedy))
			}
		}
		if !retry.Wait(ctx, min(max(100*time.Since(began), minHostCheckInterval), maxHostCheckInterval)) {
			return
		}
	}
}

// repair applies docker-forwarding. It logs only the first of consecutive failures.
func (w *hostWatch) repair(ctx context.Context) {
	w.repairMu.Lock()
	defer w.repairMu.Unlock()
	err := w.network.SyncDockerRules(ctx, w.cfg.DockerForwarding)
	if err != nil && !w.repairFailed && ctx.Err() == nil {
		w.log.WarnContext(ctx, "cannot apply docker-forwarding", slog.Any("err", err))
	}
	w.repairFailed = err != nil
}

// check returns the problems that remain after a repair.
func (w *hostWatch) check(ctx context.Context) (found []client.HostProblem) {
	w.repair(ctx)
	for _, f := range append(w.kernel.Problems(ctx), preflight.Problems(ctx, w.cfg.Range(), w.network.NodeName())...) {
		found = append(found, client.HostProblem{Check: f.Check, Detail: f.Detail, Remedy: f.Remedy})
	}
	return append(found, w.atStart...)
}

// explain adds the current problems to the error of a sandbox. The kernel reports a namespace limit as a full disk.
func (w *hostWatch) explain(ctx context.Context, err error) error {
	for _, f := range w.kernel.Problems(ctx) {
		err = fmt.Errorf("%s (remedy: %s): %w", f.Detail, f.Remedy, err)
	}
	return err
}

// collector exports the problems that run has found.
func (w *hostWatch) collector() prometheus.Collector {
	desc := prometheus.NewDesc("cloister_node_host_problems", "Problems of this node's host that impair its sandboxes. `cloister node ls` prints the remedies.", []string{"check"}, nil)
	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		counts := map[string]float64{"firewall": 0, "ip forwarding": 0, "namespaces": 0}
		for _, p := range w.last() {
			counts[p.GetCheck()]++
		}
		for check, n := range counts {
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, n, check)
		}
	})
}

// last returns the problems that run has found, for the node's reports.
func (w *hostWatch) last() (found []*agentv1.HostProblem) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.found {
		// The name of a foreign table may be invalid UTF-8, with which the whole report would fail.
		found = append(found, &agentv1.HostProblem{Check: p.Check, Detail: strings.ToValidUTF8(p.Detail, "?"), Remedy: strings.ToValidUTF8(p.Remedy, "?")})
	}
	return found
}
