package types

import "time"

// The resolutions of usage records. UTC days are retained for a year, and steps for a week.
const (
	UsageDay  = 24 * time.Hour
	UsageStep = 5 * time.Minute
)

// Usage is a project's resource usage in one interval.
type Usage struct {
	Project Project
	// Since is the start of the interval.
	Since time.Time
	// Sandboxes is in sandbox-seconds of running time. CPU is in core-seconds requested.
	Sandboxes, CPU float64
	// Memory and Disk are in byte-seconds. Disk includes paused sandboxes.
	Memory, Disk float64
	// GPU is in GPU-seconds.
	GPU float64 `json:",omitempty"`
	// Worked is the CPU time consumed, in seconds.
	Worked float64
	// Made is the number of creates and forks. Most is the peak number of running sandboxes.
	Made, Most int64
}

// GuestRun identifies one guest of a sandbox. A sandbox gets a new guest after each pause.
type GuestRun struct {
	Sandbox SandboxID
	Guest   uint64
}

// CountedRun records how much of a guest's CPU time is already included in its project's usage.
type CountedRun struct {
	GuestRun

	Used time.Duration
	// Over means that the guest has exited. At is when it was last reported.
	Over bool
	At   time.Time
}

// How long a server retains a guest's record. Both exceed the time for which nodes report it.
const (
	exitedRunTTL = 3 * time.Hour
	runTTL       = 31 * 24 * time.Hour
)

// Expired reports whether the record can be deleted because no node will report the guest again.
func (r CountedRun) Expired(now time.Time) bool {
	age := now.Sub(r.At)
	return age > runTTL || r.Over && age > exitedRunTTL
}

// MaxUsageItems limits the samples, and the runs, in a UsageBatch. A larger one would not fit into one entry of the replication log.
const MaxUsageItems = 400

// UsageBatch is stored atomically: new usage, and the per-guest CPU totals that it includes.
type UsageBatch struct {
	Usage []Usage
	Runs  []CountedRun
	// Renamed gives all stored usage of some projects a new name.
	Renamed map[Project]Project `json:",omitempty"`
}

// UsageQuery selects usage records. Results are ordered by time and project.
type UsageQuery struct {
	Scope Scope
	// Span is UsageDay or UsageStep.
	Span time.Duration
	// Since (inclusive) and Until (exclusive) limit the start times of the intervals.
	Since, Until time.Time
	Limit        int
}
