package servers

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// collectTimeout limits the read of the servers' records during a scrape.
const collectTimeout = time.Second

type collector struct {
	manager                    *Manager
	ready, lag, faultTolerance *prometheus.Desc
}

// Collector returns the metrics of all servers, as the leader sees them.
func (m *Manager) Collector() prometheus.Collector {
	labels := []string{"server", "role"}
	return &collector{
		manager: m,
		ready:   prometheus.NewDesc("cloister_server_ready", "1 if a server responds and has all data, otherwise 0. Only the leader exports it.", labels, nil),
		lag: prometheus.NewDesc("cloister_server_replication_lag_entries",
			"Entries of the replication log that a server has not applied. Only the leader exports it.", labels, nil),
		faultTolerance: prometheus.NewDesc("cloister_server_fault_tolerance",
			"Number of further servers that can fail before the cluster loses its quorum. Only the leader exports it.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.ready, c.lag, c.faultTolerance} {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(to chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	all, err := c.manager.List(ctx)
	if err != nil {
		return // the term is ending
	}
	to <- prometheus.MustNewConstMetric(c.faultTolerance, prometheus.GaugeValue, float64(all.FaultTolerance))
	for i := range all.Servers {
		s, ready := &all.Servers[i], 0.0
		if s.State == StateReady {
			ready = 1
		}
		to <- prometheus.MustNewConstMetric(c.ready, prometheus.GaugeValue, ready, s.Name, string(s.Role))
		if !s.LastSeenAt.IsZero() { // otherwise the lag is unknown
			to <- prometheus.MustNewConstMetric(c.lag, prometheus.GaugeValue, float64(s.Lag), s.Name, string(s.Role))
		}
	}
}
