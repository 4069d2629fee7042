package client

import (
	"context"
	"time"
)

// Report summarizes the records of a job's sandboxes.
type Report struct {
	// Active counts the sandboxes that have not ended. Distributions and Memory omit them, and those with incomplete records.
	Sandboxes  int `json:"sandboxes"`
	Active     int `json:"active"`
	Incomplete int `json:"incomplete"`
	// DisturbedCount counts the disturbed sandboxes, and DisturbedBy by [Disturbance.Kind]. Disturbed has the newest 250 of each kind,
	// the rarest kind first.
	DisturbedCount int             `json:"disturbed_count"`
	DisturbedBy    map[string]int  `json:"disturbed_by"`
	Disturbed      []SandboxRecord `json:"disturbed"`
	// Ends counts the sandboxes by [SandboxRecord.End].
	Ends map[string]int `json:"ends"`
	// From and To are the first start and the last end. Peak is the most sandboxes that existed at once.
	From     time.Time     `json:"from,omitzero"`
	To       time.Time     `json:"to,omitzero"`
	Peak     int           `json:"peak"`
	Commands GuestCommands `json:"guest_commands"`

	Distributions []Distribution `json:"distributions"`
	Advice        []Advice       `json:"advice"`
	// Timeline divides the job into up to 60 intervals of StepSeconds.
	StepSeconds float64      `json:"step_seconds"`
	Timeline    []ReportStep `json:"timeline"`
	// Memory has up to 1,000 sandboxes, oldest first. In a larger job, each is the fullest of a run of neighbors.
	Memory []MemoryPoint `json:"memory"`
}

// Distribution describes one measurement of a job's sandboxes.
type Distribution struct {
	// Name is duration_seconds, or the JSON name of a field of [SandboxRecord].
	Name string  `json:"name"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
	Max  float64 `json:"max"`
	Sum  float64 `json:"sum"`
}

// Advice is a change that a job's records support.
type Advice struct {
	// Topic is memory, disk, workers, cpu, egress or timeout.
	Topic   string `json:"topic"`
	Message string `json:"message"`
}

// ReportStep counts the sandboxes that started in an interval, the disturbed ones among them, and the most that existed at once.
type ReportStep struct {
	Time      time.Time `json:"time"`
	Started   int       `json:"started"`
	Disturbed int       `json:"disturbed"`
	Peak      int       `json:"peak"`
}

// MemoryPoint is a sandbox's peak memory and its limit.
type MemoryPoint struct {
	ID         string    `json:"id"`
	StartedAt  time.Time `json:"started_at"`
	PeakBytes  int64     `json:"peak_bytes"`
	LimitBytes int64     `json:"limit_bytes"`
	Disturbed  bool      `json:"disturbed"`
}

// GetReport summarizes the matching records.
func (c *Client) GetReport(ctx context.Context, o RecordOptions) (Report, error) {
	return get[Report](ctx, c, o.path("/v1/report"))
}
