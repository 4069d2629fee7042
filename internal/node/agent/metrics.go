package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// metrics holds the node's Prometheus metrics.
type metrics struct {
	creates    *prometheus.CounterVec
	seconds    *prometheus.HistogramVec
	builds     *prometheus.HistogramVec
	saves      *prometheus.HistogramVec
	damaged    prometheus.Counter
	drops      prometheus.Counter
	badImages  prometheus.CounterFunc
	reconciled prometheus.Gauge
	reported   prometheus.Gauge
	sampled    prometheus.Gauge
}

func newMetrics(store imageUpkeep) *metrics {
	success := func(loop string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cloister_node_loop_success_timestamp_seconds", Help: "Unix time at which a node loop last succeeded.",
			ConstLabels: prometheus.Labels{"loop": loop},
		})
	}
	return &metrics{
		creates: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "cloister_node_creates_total", Help: "Sandbox creates by path and result.",
		}, []string{"path", "result"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "cloister_node_create_seconds", Help: "Duration of successful sandbox creates.",
			Buckets: []float64{.001, .002, .004, .006, .01, .02, .04, .08, .16, .32, .64, 1.28, 2.5, 5, 10, 30, 60},
		}, []string{"path"}),
		builds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "cloister_node_build_seconds", Help: "Duration of template builds.",
			Buckets: []float64{1, 3, 10, 30, 60, 120, 300, 600, 1800},
		}, []string{"result"}),
		saves: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "cloister_node_checkpoint_seconds", Help: "Duration of pauses, resumes, snapshots, rollbacks and recovery points.",
			Buckets: []float64{.01, .02, .04, .06, .08, .12, .16, .32, .64, 1.28, 2.5, 5, 10, 30, 60, 300},
		}, []string{"op", "result"}),
		damaged: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cloister_node_damaged_checkpoints_total", Help: "Checkpoints that did not match their checksums.",
		}),
		drops: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "cloister_node_dropped_connections_total", Help: "Attempts of guests to connect that were dropped at the limit of a guest or of the node.",
		}),
		badImages: prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "cloister_node_damaged_images_total", Help: "Template images that did not match their checksums.",
		}, func() float64 { return float64(store.Damages(context.Background())) }),
		reconciled: success("reconcile"), reported: success("report"), sampled: success("sample"),
	}
}

// register registers the metrics and another collector. It does nothing if reg is nil.
func (m *metrics) register(reg prometheus.Registerer, other prometheus.Collector) error {
	if reg == nil {
		return nil
	}
	for _, c := range []prometheus.Collector{m.creates, m.seconds, m.builds, m.saves, m.damaged, m.drops, m.badImages, m.reconciled, m.reported, m.sampled, other} {
		if err := reg.Register(c); err != nil {
			return fmt.Errorf("register metrics: %w", err)
		}
	}
	return nil
}

// created records a create.
func (m *metrics) created(path string, err error, startedAt time.Time) {
	if path == "" {
		path = "none"
	}
	m.creates.WithLabelValues(path, resultOf(err)).Inc()
	if err == nil {
		m.seconds.WithLabelValues(path).Observe(time.Since(startedAt).Seconds())
	}
}

// saved records an operation on a checkpoint, such as a pause, resume, snapshot or rollback.
func (m *metrics) saved(op string, err error, startedAt time.Time) {
	m.saves.WithLabelValues(op, resultOf(err)).Observe(time.Since(startedAt).Seconds())
}

func (m *metrics) built(err error, startedAt time.Time) {
	m.builds.WithLabelValues(resultOf(err)).Observe(time.Since(startedAt).Seconds())
}

// resultOf maps an error to a label value from a closed set.
func resultOf(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, errdefs.ErrExhausted):
		return "exhausted"
	case errors.Is(err, errdefs.ErrInvalid):
		return "invalid"
	case errors.Is(err, errdefs.ErrUnavailable):
		return "unavailable"
	case errors.Is(err, errdefs.ErrUnsupported):
		return "unsupported"
	case errors.Is(err, context.Canceled):
		return "canceled"
	case errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	}
	return "error"
}

// collector reads the node's gauges at scrape time.
type collector struct{ a *Agent }

//nolint:gochecknoglobals // descriptions, never written
var (
	descSandboxes = prometheus.NewDesc("cloister_node_sandboxes", "Sandboxes on the node by state.", []string{"state"}, nil)
	descWarm      = prometheus.NewDesc("cloister_node_warm_sandboxes", "Warm sandboxes by phase: ready or filling.", []string{"phase"}, nil)
	descParked    = prometheus.NewDesc("cloister_node_parked_sentries", "Prestarted gVisor processes that are waiting for a sandbox.", nil, nil)
	descParkBytes = prometheus.NewDesc("cloister_node_parked_bytes", "Memory used by prestarted gVisor processes.", nil, nil)
	descQueue     = prometheus.NewDesc("cloister_node_create_queue_sandboxes", "Creates that are waiting for a start slot.", nil, nil)
	descQueueAge  = prometheus.NewDesc("cloister_node_create_queue_age_seconds", "Time that the oldest queued create has waited.", nil, nil)
	descAllocated = prometheus.NewDesc("cloister_node_allocated", "Resources allocated on the node, including warm sandboxes.", []string{"resource"}, nil)
	descCapacity  = prometheus.NewDesc("cloister_node_capacity", "Resources that the node can allocate.", []string{"resource"}, nil)
	descSaves     = prometheus.NewDesc("cloister_node_checkpoints", "Checkpoints on the node by use.", []string{"use"}, nil)
	descSaveBytes = prometheus.NewDesc("cloister_node_checkpoint_bytes", "Total size of all checkpoints. Shared memory counts once, but reflinked blocks count for each checkpoint, so their disk usage can be lower.", nil, nil)
	descContended = prometheus.NewDesc("cloister_node_cpu_contention_ratio", "Share of the last seconds that busy sandboxes have waited for a CPU, from 0 to 1.", nil, nil)
	descOutbox    = prometheus.NewDesc("cloister_node_unreported_changes", "Changes that the server has not acknowledged.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descSandboxes, descWarm, descParked, descParkBytes, descQueue, descQueueAge, descAllocated, descCapacity, descSaves, descSaveBytes, descOutbox,
		descContended,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	count := map[types.SandboxState]int{}
	for _, in := range c.a.instances() {
		if r := in.record(); !r.Warm {
			count[r.State]++
		}
	}
	for _, s := range types.States() {
		send(descSandboxes, float64(count[s]), string(s))
	}
	ready, filling := c.a.pools.Count()
	send(descWarm, float64(ready), "ready")
	send(descWarm, float64(filling), "filling")
	send(descParked, float64(c.a.guests.sentryPool.State().All))
	send(descParkBytes, float64(c.a.guests.sentryPool.Bytes()))
	waiting, age := c.a.guests.limiter.Waiting()
	send(descQueue, float64(waiting))
	send(descQueueAge, age.Seconds())
	send(descContended, c.a.guests.cpu.Contention())
	l := c.a.journal.Totals()
	resources := func(d *prometheus.Desc, r types.Resources) {
		send(d, float64(r.MilliCPU)/1000, "cpu_cores")
		send(d, float64(r.MemoryBytes), "memory_bytes")
		send(d, float64(r.DiskBytes), "disk_bytes")
		send(d, float64(r.GPUs), "gpus")
	}
	resources(descAllocated, l.Allocated.Resources)
	resources(descCapacity, l.Capacity)
	pauses, all := 0, c.a.saves.List()
	for i := range all {
		if all[i].Pause {
			pauses++
		}
	}
	send(descSaves, float64(pauses), "pause")
	send(descSaves, float64(len(all)-pauses), "start")
	send(descSaveBytes, float64(c.a.saves.Bytes()))
	send(descOutbox, float64(l.Sequence-l.Acknowledged))
}
