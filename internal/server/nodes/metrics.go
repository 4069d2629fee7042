package nodes

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/types"
)

type collector struct {
	manager *Manager
	state   *prometheus.Desc
	// requests, cpu and memory describe the unmet demand.
	requests, cpu, memory, gpus *prometheus.Desc
	waiting, longest            *prometheus.Desc
}

// Collector returns the state of all nodes, and the unmet demand, as metrics. A node that is down cannot export its state itself.
func (ns *Manager) Collector() prometheus.Collector {
	return collector{
		manager:  ns,
		state:    prometheus.NewDesc("cloister_node_state", "1 for the current state of each node. Only the leader exports it.", []string{"id", "name", "state"}, nil),
		requests: prometheus.NewDesc("cloister_unmet_demand_requests", "Creates and moves of sandboxes and VMs that no node had capacity for in the last minute, and creates that wait for capacity. Only the leader exports it.", nil, nil),
		cpu:      prometheus.NewDesc("cloister_unmet_demand_cpu_cores", "vCPUs that the unmet requests need.", nil, nil),
		memory:   prometheus.NewDesc("cloister_unmet_demand_memory_bytes", "Memory that the unmet requests need.", nil, nil),
		gpus:     prometheus.NewDesc("cloister_unmet_demand_gpus", "GPUs that the unmet requests need.", nil, nil),
		waiting:  prometheus.NewDesc("cloister_waiting_creates", "Creates that wait for room, by what they lack: capacity or quota.", []string{"lack"}, nil),
		longest:  prometheus.NewDesc("cloister_waiting_creates_oldest_seconds", "How long the oldest waiting create has waited.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (c collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.state, c.requests, c.cpu, c.memory, c.gpus, c.waiting, c.longest} {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) {
	requests, size := c.manager.cluster.Demand.Total(time.Now())
	queue := c.manager.cluster.Queue.Summary(types.Scope{})
	requests, size = requests+queue.ForCapacity, size.Add(queue.Size)
	to <- prometheus.MustNewConstMetric(c.waiting, prometheus.GaugeValue, float64(queue.ForCapacity), "capacity")
	to <- prometheus.MustNewConstMetric(c.waiting, prometheus.GaugeValue, float64(queue.ForQuota), "quota")
	to <- prometheus.MustNewConstMetric(c.longest, prometheus.GaugeValue, queue.Longest.Seconds())
	to <- prometheus.MustNewConstMetric(c.requests, prometheus.GaugeValue, float64(requests))
	to <- prometheus.MustNewConstMetric(c.cpu, prometheus.GaugeValue, float64(size.MilliCPU)/1000)
	to <- prometheus.MustNewConstMetric(c.memory, prometheus.GaugeValue, float64(size.MemoryBytes))
	to <- prometheus.MustNewConstMetric(c.gpus, prometheus.GaugeValue, float64(size.GPUs))
	for _, n := range c.manager.cluster.Nodes.List(time.Now()) {
		if m, err := prometheus.NewConstMetric(c.state, prometheus.GaugeValue, 1, string(n.ID), n.Name, string(n.State)); err == nil {
			to <- m
		}
	}
}
