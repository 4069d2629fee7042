package client

import (
	"context"
	"io"
	"iter"
	"net/http"
	"net/url"
	"time"
)

// SandboxRecord describes a sandbox's whole life, and outlasts it. Its node measures everything except Commands. The measurements of a
// sandbox that has not ended are those of its latest event.
type SandboxRecord struct {
	ID         string `json:"id"`
	Project    string `json:"project"`
	Template   string `json:"template"`
	TemplateID string `json:"template_id"`
	Engine     string `json:"engine"`
	// NodeID and Resources are the latest.
	NodeID    string            `json:"node_id"`
	Resources Resources         `json:"resources"`
	Metadata  map[string]string `json:"metadata"`
	// State stays failed or lost after a kill.
	State     string    `json:"state"`
	StartedAt time.Time `json:"started_at"`
	// End is the type of the event that ended the sandbox, such as killed, timed_out, failed or lost. Reason explains it.
	EndedAt time.Time `json:"ended_at,omitzero"`
	End     string    `json:"end,omitempty"`
	Reason  string    `json:"reason,omitempty"`
	// Incomplete explains why measurements are missing. It is empty if none is.
	Incomplete   string        `json:"incomplete,omitempty"`
	Disturbances []Disturbance `json:"disturbances"`

	// CreateWaitSeconds is the time from the create's arrival until the sandbox ran.
	CreateWaitSeconds float64 `json:"create_wait_seconds"`
	// CPUWaitedSeconds is the wait for a CPU on a busy node, and CPUThrottledSeconds the wait at the sandbox's own limit.
	CPUSeconds          float64 `json:"cpu_seconds"`
	CPUWaitedSeconds    float64 `json:"cpu_waited_seconds"`
	CPUThrottledSeconds float64 `json:"cpu_throttled_seconds"`
	PeakMemoryBytes     int64   `json:"peak_memory_bytes"`
	PeakDiskBytes       int64   `json:"peak_disk_bytes"`
	// OOMKills counts the processes that were killed for memory. KilledProcesses has up to 8 of the names that they gave themselves.
	OOMKills        int64    `json:"oom_kills"`
	KilledProcesses []string `json:"killed_processes,omitempty"`
	// Freezes counts how often the cluster stopped the sandbox for a shortage, a quota or a host's shutdown.
	Freezes       int64   `json:"freezes"`
	FrozenSeconds float64 `json:"frozen_seconds"`
	Moves         int64   `json:"moves"`
	Recoveries    int64   `json:"recoveries"`
	// DeniedConnections counts the denials in its egress log. DeniedDestinations has up to 8 of their names or addresses.
	DeniedConnections  int64    `json:"denied_connections"`
	DeniedDestinations []string `json:"denied_destinations,omitempty"`

	Commands GuestCommands `json:"guest_commands"`
}

// Disturbance is something other than a sandbox's own work that may have changed its result.
type Disturbance struct {
	// Kind is out_of_memory, disk_full, starved, throttled, denied, frozen, lost, expired, disconnected, damaged or dropped.
	Kind    string `json:"kind"`
	Message string `json:"message"`
}

// GuestCommands is what a guest has reported of the commands that clients started. Root in the sandbox can forge it.
type GuestCommands struct {
	// Partial means that the sandbox has run since its guest last reported.
	Partial bool `json:"partial,omitempty"`
	// Failed, TimedOut and Running are disjoint parts of Total.
	Total    int64 `json:"total"`
	Failed   int64 `json:"failed"`
	TimedOut int64 `json:"timed_out"`
	Running  int64 `json:"running"`
	// Latest has the last 100. Only [Client.GetSandboxRecord] returns it.
	Latest []GuestCommand `json:"latest,omitempty"`
}

// GuestCommand is one command of a sandbox.
type GuestCommand struct {
	StartedAt time.Time `json:"started_at"`
	Seconds   float64   `json:"seconds"`
	// ExitCode is nil if the command was still running. After a signal, it is 128 plus the signal's number.
	ExitCode *int `json:"exit_code,omitempty"`
	TimedOut bool `json:"timed_out,omitempty"`
	// Text is its first 256 bytes, if the project stores command text and the caller may use sandboxes.
	Text string `json:"text,omitempty"`
}

// GetSandboxRecord returns the record of a sandbox, which may have ended.
func (c *Client) GetSandboxRecord(ctx context.Context, id string) (SandboxRecord, error) {
	return get[SandboxRecord](ctx, c, "/v1/sandboxes/"+url.PathEscape(id)+"/record")
}

// RecordOptions selects records. Only [Client.AllSandboxRecords] uses Limit, as its page size.
type RecordOptions struct {
	ListSandboxesOptions

	// Since and Until limit the sandboxes' start times, unless they are zero.
	Since, Until time.Time
}

func (o *RecordOptions) path(route string) string {
	q := o.query()
	q.Set("since", formatTime(o.Since))
	q.Set("until", formatTime(o.Until))
	return withQuery(route, q)
}

// AllSandboxRecords iterates over the matching records, newest first. The iteration stops after an error.
func (c *Client) AllSandboxRecords(ctx context.Context, o RecordOptions) iter.Seq2[SandboxRecord, error] {
	return pages(func(next string) (out []SandboxRecord, _ string, _ error) {
		o.Next = next
		header, err := c.call(ctx, http.MethodGet, o.path("/v1/report/records"), nil, &out)
		return out, header.Get(NextTokenHeader), err
	})
}

// OpenRecordsCSV returns the matching records as CSV, with spreadsheet formulas escaped. The caller closes it. A read fails if the stream is
// interrupted.
func (c *Client) OpenRecordsCSV(ctx context.Context, o RecordOptions) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodGet, o.path("/v1/report/csv"), nil)
}
