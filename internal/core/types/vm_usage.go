package types

import "time"

// VMUsage is a guest's own view of its resource use. Sizes are in bytes.
type VMUsage struct {
	// Time is set by the host that requested the sample.
	Time        time.Time `json:"time"`
	CPUCount    int64     `json:"cpu_count"`
	CPUPercent  float64   `json:"cpu_used_pct"`
	MemoryTotal int64     `json:"mem_total"`
	MemoryUsed  int64     `json:"mem_used"`
	MemoryCache int64     `json:"mem_cache"`
	DiskTotal   int64     `json:"disk_total"`
	DiskUsed    int64     `json:"disk_used"`
}
