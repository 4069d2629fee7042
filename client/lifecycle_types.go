package client

import "time"

// PauseSandboxRequest is the body of POST /v1/sandboxes/{id}/pause.
type PauseSandboxRequest struct {
	// Kind is "memory" (default) or "files".
	Kind string `json:"kind,omitempty"`
}

// ResumeSandboxRequest is the body of POST /v1/sandboxes/{id}/resume.
type ResumeSandboxRequest struct {
	// TimeoutSeconds is the new timeout. 0 means the original timeout, but at least 300. -1 means no timeout.
	TimeoutSeconds int64 `json:"timeout_seconds,omitempty"`
	// Cold boots from the files and discards saved memory. It fails with 501 for a VM sandbox that was paused with its memory.
	Cold bool `json:"cold,omitempty"`
	// AllowDamaged resumes from a checkpoint that is known to be damaged. The sandbox may then have corrupt files or memory.
	AllowDamaged bool `json:"allow_damaged,omitempty"`
}

// CreateSnapshotRequest is the body of POST /v1/sandboxes/{id}/snapshots.
type CreateSnapshotRequest struct {
	// Name is [namespace/]alias[:tag]. A snapshot without a name is found only by its ID.
	Name string `json:"name,omitempty"`
	// Kind is "memory" (default) or "files".
	Kind string `json:"kind,omitempty"`
}

// Snapshot is a saved state of a sandbox.
type Snapshot struct {
	// ID is a name, or a template ID with its tag. Use it as the template of a new sandbox.
	ID         string    `json:"id"`
	TemplateID string    `json:"template_id"`
	BuildID    string    `json:"build_id"`
	Names      []string  `json:"names"`
	SandboxID  string    `json:"sandbox_id,omitempty"`
	Kind       string    `json:"kind"`
	Bytes      int64     `json:"bytes"`
	Resources  Resources `json:"resources"`
	CreatedAt  time.Time `json:"created_at"`
	// DeleteAt is when its project's retention rule deletes it, unless it is used first. It is zero if no rule applies.
	DeleteAt time.Time `json:"delete_at,omitzero"`
}

// ForkSandboxRequest is the body of POST /v1/sandboxes/{id}/fork.
type ForkSandboxRequest struct {
	// Kind is "memory" (the default) or "files". With files, each fork boots. Older servers always copy the memory.
	Kind string `json:"kind,omitempty"`
	// Count is 1 to 100; 0 means 1.
	Count int `json:"count,omitempty"`
	// TimeoutSeconds is the timeout of each fork. 0 means 300, and -1 means no timeout.
	TimeoutSeconds int64 `json:"timeout_seconds,omitempty"`
}

// ForkResult is the result of one fork: a sandbox or an error.
type ForkResult struct {
	Sandbox *Sandbox       `json:"sandbox,omitempty"`
	Error   *ErrorResponse `json:"error,omitempty"`
}

// RollbackSandboxRequest is the body of POST /v1/sandboxes/{id}/rollback.
type RollbackSandboxRequest struct {
	// Snapshot is the ID or name of one of the sandbox's own snapshots.
	Snapshot string `json:"snapshot"`
}
