package client

import (
	"context"
	"net/http"
	"net/url"
)

// Quota limits the resources of a project or a user. 0 means no limit, except for a project's GPUs.
type Quota struct {
	// Sandboxes, MilliCPU and MemoryBytes limit running sandboxes.
	Sandboxes   int64 `json:"sandboxes,omitempty"`
	MilliCPU    int64 `json:"milli_cpu,omitempty"`
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	// DiskBytes limits the disk size of running and paused sandboxes.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
	// CreatesPerMinute limits the creates and forks in any 60 seconds.
	CreatesPerMinute int64 `json:"creates_per_minute,omitempty"`
	// GPUs limits those of running sandboxes. A project has none until it is set.
	GPUs int64 `json:"gpus,omitempty"`
}

// QuotaUsage is the current usage of the resources that a [Quota] limits.
type QuotaUsage struct {
	Sandboxes   int64 `json:"sandboxes"`
	MilliCPU    int64 `json:"milli_cpu"`
	MemoryBytes int64 `json:"memory_bytes"`
	DiskBytes   int64 `json:"disk_bytes"`
	GPUs        int64 `json:"gpus,omitempty"`
}

// QuotaUpdate changes a quota. A nil field is unchanged, and 0 deletes the limit, or withdraws a project's GPUs.
type QuotaUpdate struct {
	Sandboxes        *int64 `json:"sandboxes,omitempty"`
	MilliCPU         *int64 `json:"milli_cpu,omitempty"`
	MemoryBytes      *int64 `json:"memory_bytes,omitempty"`
	DiskBytes        *int64 `json:"disk_bytes,omitempty"`
	CreatesPerMinute *int64 `json:"creates_per_minute,omitempty"`
	GPUs             *int64 `json:"gpus,omitempty"`
}

// UpdateProjectRequest is the body of PATCH /v1/projects/{name}.
type UpdateProjectRequest struct {
	Quota QuotaUpdate `json:"quota"`
	// CheckpointEvery is the interval between the recovery points of its new sandboxes, such as "5m". Empty removes it.
	CheckpointEvery *string `json:"checkpoint_every,omitempty"`
	// Engine is the default engine of its new sandboxes and builds: "gvisor", "qemu" or "container". Empty means the cluster's.
	Engine *string `json:"engine,omitempty"`
	// ConvertSaves makes a request to save memory save only the files, if the sandbox's engine cannot save memory.
	ConvertSaves *bool `json:"convert_saves,omitempty"`
	// CreateWait is how long a create, fork or resume waits for capacity or quota, such as "45s", and at most an hour. "off" means no waiting.
	// Empty selects the default: 30 seconds, and only for capacity.
	CreateWait *string `json:"create_wait,omitempty"`
	// BuildEnv selects the variables that a template retains from a build through E2B's API: "non-secret", "all" or "none".
	BuildEnv *string `json:"build_env,omitempty"`
	// ImageUser applies the USER and WORKDIR of an image to the sandboxes that are created from its name.
	ImageUser *bool `json:"image_user,omitempty"`
	// ImageMode is "docker" to leave the images of new builds and pulls unchanged, "e2b" to prepare them as E2B does, or "auto" for the default.
	ImageMode *string `json:"image_mode,omitempty"`
	// CommandText stores the text of commands in the records of new sandboxes.
	CommandText *bool `json:"command_text,omitempty"`
	// RetainPaused, RetainSnapshots and RetainTemplates are the periods without use after which the server deletes a paused sandbox,
	// a snapshot or a template, such as "12h" or "30d". Empty or "off" means never.
	RetainPaused    *string `json:"retain_paused,omitempty"`
	RetainSnapshots *string `json:"retain_snapshots,omitempty"`
	RetainTemplates *string `json:"retain_templates,omitempty"`
	// Services replaces the private services that its sandboxes, builds and VMs may reach, as ADDRESS:PORT or ADDRESS:PORT/udp.
	// An empty list that is not nil removes all.
	Services *[]string `json:"services,omitempty"`
}

// UpdateProject changes a project's quota, or the defaults of its sandboxes.
func (c *Client) UpdateProject(ctx context.Context, name string, u UpdateProjectRequest) (Project, error) {
	var out Project
	_, err := c.call(ctx, http.MethodPatch, "/v1/projects/"+url.PathEscape(name), u, &out)
	return out, err
}
