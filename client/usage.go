package client

import (
	"context"
	"net/url"
	"time"
)

// Usage is a project's usage on one day, in UTC.
type Usage struct {
	Day     string `json:"day"`
	Project string `json:"project"`
	// SandboxHours, CPUHours and MemoryGiBHours cover running sandboxes, with the CPU and memory that they requested.
	SandboxHours float64 `json:"sandbox_hours"`
	CPUHours     float64 `json:"cpu_hours"`
	// UsedCPUHours is the CPU time that they consumed.
	UsedCPUHours   float64 `json:"used_cpu_hours"`
	MemoryGiBHours float64 `json:"memory_gib_hours"`
	// GPUHours is the time for which they had GPUs, whether or not they used them.
	GPUHours float64 `json:"gpu_hours,omitempty"`
	// DiskGiBHours includes paused sandboxes.
	DiskGiBHours float64 `json:"disk_gib_hours"`
	// Created counts creates and forks. MostSandboxes is the peak number of running sandboxes.
	Created       int64 `json:"created"`
	MostSandboxes int64 `json:"most_sandboxes"`
}

// GetUsage returns the usage of projects from since, inclusive, to until, exclusive. Zero times select the last 30 days.
func (c *Client) GetUsage(ctx context.Context, since, until time.Time) ([]Usage, error) {
	q := url.Values{}
	if !since.IsZero() {
		q.Set("since", since.UTC().Format(time.RFC3339))
	}
	if !until.IsZero() {
		q.Set("until", until.UTC().Format(time.RFC3339))
	}
	return get[[]Usage](ctx, c, "/v1/usage?"+q.Encode())
}
