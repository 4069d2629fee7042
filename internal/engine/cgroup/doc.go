// Package cgroup limits and measures the CPU, memory and process count of sandboxes and VMs, on cgroup v1 and v2.
//
// Each node has one parent cgroup, whose memory limit is the node's budget. Every sandbox, VM and helper process has a child
// cgroup in it. The kernel holds all state except the names that Manager.Rename records, and that of the CPU scheduler. The only
// process that the package starts is the scheduler's guard.
package cgroup
