package nodes

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

type collector struct {
	manager *Manager
	state   *prometheus.Desc
}

// Collector returns the state of all nodes as a metric. A node that is down cannot export it itself.
func (ns *Manager) Collector() prometheus.Collector {
	return collector{ns, prometheus.NewDesc("cloister_node_state", "1 for the current state of each node. Only the leader exports it.", []string{"id", "name", "state"}, nil)}
}

// Describe implements prometheus.Collector.
func (c collector) Describe(to chan<- *prometheus.Desc) { to <- c.state }

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) {
	for _, n := range c.manager.cluster.Nodes.List(time.Now()) {
		if m, err := prometheus.NewConstMetric(c.state, prometheus.GaugeValue, 1, string(n.ID), n.Name, string(n.State)); err == nil {
			to <- m
		}
	}
}
