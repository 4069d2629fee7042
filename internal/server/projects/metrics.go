package projects

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// scrapeTimeout limits how long a scrape waits for the list of projects.
const scrapeTimeout = 2 * time.Second

// collector reads the projects at each scrape, so a deleted project leaves no series.
type collector struct {
	projects     *Manager
	usage, quota *prometheus.Desc
}

// Collector returns the metrics of each project's usage and quota.
func (ps *Manager) Collector() prometheus.Collector {
	return &collector{
		projects: ps,
		usage:    prometheus.NewDesc("cloister_project_usage", "Resources that count against a project's quota.", []string{"project", "resource"}, nil),
		quota:    prometheus.NewDesc("cloister_project_quota", "A project's limits. A resource without a limit has no series.", []string{"project", "resource"}, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- c.usage
	out <- c.quota
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	if c.projects.records == nil { // a node has no quotas
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	records, err := c.projects.records.Projects(ctx)
	if err != nil { // an invalid metric would fail the whole scrape, when it is needed most
		c.projects.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "metrics of projects are incomplete", cluster.ErrAttr(err))
	}
	c.collect(out, "") // default has no record
	for _, r := range records {
		c.collect(out, r.Name)
	}
}

func (c *collector) collect(out chan<- prometheus.Metric, p types.Project) {
	quota, use := c.projects.cluster.Quotas.Of(p)
	send := func(resource string, used, limit int64, unit float64) {
		out <- prometheus.MustNewConstMetric(c.usage, prometheus.GaugeValue, float64(used)/unit, p.String(), resource)
		if limit > 0 {
			out <- prometheus.MustNewConstMetric(c.quota, prometheus.GaugeValue, float64(limit)/unit, p.String(), resource)
		}
	}
	send("sandboxes", use.Sandboxes, quota.Sandboxes, 1)
	send("cpu_cores", use.MilliCPU, quota.MilliCPU, 1000)
	send("memory_bytes", use.MemoryBytes, quota.MemoryBytes, 1)
	send("disk_bytes", use.DiskBytes, quota.DiskBytes, 1)
	if use.GPUs+quota.GPUs > 0 {
		send("gpus", use.GPUs, quota.GPUs, 1)
	}
	if quota.CreatesPerMinute > 0 {
		out <- prometheus.MustNewConstMetric(c.quota, prometheus.GaugeValue, float64(quota.CreatesPerMinute), p.String(), "creates_per_minute")
	}
}
