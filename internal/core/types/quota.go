package types

// Quota limits the resources of a project. A zero field means no limit, except for a project's GPUs.
type Quota struct {
	// Sandboxes, MilliCPU and MemoryBytes apply to running sandboxes.
	Sandboxes   int64 `json:"sandboxes,omitempty"`
	MilliCPU    int64 `json:"milli_cpu,omitempty"`
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	// DiskBytes also applies to paused sandboxes.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
	// CreatesPerMinute limits the creates and forks started in any 60 seconds.
	CreatesPerMinute int64 `json:"creates_per_minute,omitempty"`
	// GPUs applies to running sandboxes. A project has none until it is set.
	GPUs int64 `json:"gpus,omitempty"`
}

// QuotaUse is a project's current use of the resources that a Quota limits.
type QuotaUse struct {
	// Sandboxes is the number of running sandboxes.
	Sandboxes int64
	Resources
}

// Add returns u + o.
func (u QuotaUse) Add(o QuotaUse) QuotaUse {
	return QuotaUse{u.Sandboxes + o.Sandboxes, u.Resources.Add(o.Resources)}
}

// Sub returns u - o; parts may be negative.
func (u QuotaUse) Sub(o QuotaUse) QuotaUse {
	return QuotaUse{u.Sandboxes - o.Sandboxes, u.Resources.Sub(o.Resources)}
}
