package client

import "time"

// Template is a template or a snapshot, with its tags and builds.
type Template struct {
	ID   string `json:"id"`
	Kind string `json:"kind"` // template, snapshot
	// Project owns the template.
	Project string   `json:"project,omitempty"`
	Names   []string `json:"names"`
	Public  bool     `json:"public"`
	// Tags maps each tag to its build. A name without a tag uses "default".
	Tags map[string]Tag `json:"tags"`
	// Builds are sorted newest first.
	Builds        []TemplateBuild `json:"builds"`
	SourceSandbox string          `json:"source_sandbox,omitempty"`
	// Placement, NodeSelector, NodeAffinity, Tolerations, IdleTimeout and Engine are described at [UpdateTemplateRequest].
	Placement    string `json:"placement,omitempty"`
	NodeSelector string `json:"node_selector,omitempty"`
	NodeAffinity string `json:"node_affinity,omitempty"`
	Tolerations  string `json:"tolerations,omitempty"`
	IdleTimeout  bool   `json:"idle_timeout,omitempty"`
	// CheckpointEvery is described there too.
	CheckpointEvery string    `json:"checkpoint_every,omitempty"`
	Engine          string    `json:"engine,omitempty"`
	CreatedAt       time.Time `json:"created_at"`
	UpdatedAt       time.Time `json:"updated_at"`
	// Egress are the outbound rules of its builds, and of its sandboxes that request none.
	Egress *EgressLists `json:"egress,omitempty"`
	// DeleteAt is when its project's retention rule deletes it, unless it is used first. It is zero if no rule applies.
	DeleteAt time.Time `json:"delete_at,omitzero"`
}

// Tag points to a build of a template.
type Tag struct {
	BuildID string    `json:"build_id"`
	At      time.Time `json:"at"`
}

// TemplateBuild is one build of a [Template].
type TemplateBuild struct {
	ID              string        `json:"id"`
	State           string        `json:"state"` // waiting, building, ready, failed
	Error           string        `json:"error,omitempty"`
	FailedStep      string        `json:"failed_step,omitempty"`
	ImageDigest     string        `json:"image_digest,omitempty"`
	ImageBytes      int64         `json:"image_bytes,omitempty"`
	Checkpoint      string        `json:"checkpoint,omitempty"` // memory, files; empty for a plain root file system
	CheckpointBytes int64         `json:"checkpoint_bytes,omitempty"`
	Resources       Resources     `json:"resources"`
	Guest           GuestSettings `json:"guest,omitzero"`
	StartCommand    string        `json:"start_command,omitempty"`
	ReadyCommand    string        `json:"ready_command,omitempty"`
	Source          string        `json:"source,omitempty"`
	CreatedAt       time.Time     `json:"created_at"`
	FinishedAt      time.Time     `json:"finished_at,omitzero"`
	// AddedBytes is the part of ImageBytes that the build's node did not share with earlier images.
	AddedBytes int64 `json:"added_bytes,omitempty"`
	// AgentOutdated means that the guest agent is from an earlier release. A build on top of this one gets the current agent. Snapshots
	// and cached images are not marked.
	AgentOutdated bool `json:"agent_outdated,omitempty"`
}

// GuestSettings are the defaults of every process in a sandbox.
type GuestSettings struct {
	Env     map[string]string `json:"env,omitempty"`
	User    string            `json:"user,omitempty"`
	WorkDir string            `json:"work_dir,omitempty"`
}

// CreateTemplateRequest is the body of POST /v1/templates, which builds or rebuilds a template.
type CreateTemplateRequest struct {
	// Name is [namespace/]alias[:tag].
	Name string   `json:"name"`
	Tags []string `json:"tags,omitempty"`
	// Set either Sources or FromTemplate. Sources are tried in order. Each is an image reference, oci:PATH, docker-archive:PATH, dir:PATH
	// or debian:SUITE. FromTemplate is a name or an ID.
	Sources      []string  `json:"sources,omitempty"`
	FromTemplate string    `json:"from_template,omitempty"`
	Resources    Resources `json:"resources,omitzero"`
	Username     string    `json:"registry_username,omitempty"`
	Password     string    `json:"registry_password,omitempty"`
	// Engine is "gvisor", "qemu" or "container". If it is empty, the template keeps its engine.
	Engine string `json:"engine,omitempty"`
	// Steps run in order, in a sandbox.
	Steps        []BuildStep `json:"steps,omitempty"`
	StartCommand string      `json:"start_command,omitempty"`
	ReadyCommand string      `json:"ready_command,omitempty"`
	// Force ignores the step cache.
	Force bool `json:"force,omitempty"`
	// Bare skips the installation of sudo, CA certificates, git and other tools into an image that lacks them.
	Bare bool `json:"bare,omitempty"`
	// RunEnv sets variables for RUN steps, such as proxy settings. They are not part of the template or of the cache key.
	RunEnv map[string]string `json:"run_env,omitempty"`
	// Secrets are the values for RUN --mount=type=secret, by ID. They are not part of the template or of the cache key.
	Secrets map[string]string `json:"secrets,omitempty"`
}

// BuildStep is one step of a recipe: COPY [src, dest, owner, mode], ENV [name, value, ...], RUN [command, user],
// WORKDIR [directory] or USER [user]. The plan of a Dockerfile can also have the types STAGE, COPY_FROM, UNPACK and RUN_MOUNT.
type BuildStep struct {
	Type string   `json:"type"`
	Args []string `json:"args"`
	// FilesHash identifies the archive of a COPY step. See [Client.PutUpload].
	FilesHash string `json:"files_hash,omitempty"`
	Force     bool   `json:"force,omitempty"`
}

// StartedBuild identifies a build or a push that has started. See [Client.FollowBuild].
type StartedBuild struct {
	TemplateID string `json:"template_id"`
	BuildID    string `json:"build_id"`
}

// Build is the state and the log of a build.
type Build struct {
	ID         string     `json:"id"`
	TemplateID string     `json:"template_id,omitempty"`
	State      string     `json:"state"` // waiting, building, ready, failed
	Step       string     `json:"step,omitempty"`
	Progress   float64    `json:"progress"`
	Entries    []LogEntry `json:"entries"`
	Error      string     `json:"error,omitempty"`
	FailedStep string     `json:"failed_step,omitempty"`
	// Result is nil until the build is ready.
	Result *TemplateBuild `json:"result,omitempty"`
}

// Upload is the state of an uploaded file, such as the gzipped tar archive of a COPY step.
type Upload struct {
	Hash     string `json:"hash"`
	Bytes    int64  `json:"bytes"`
	Complete bool   `json:"complete"`
}

// SetTagsRequest is the body of PUT /v1/templates/{id}/tags. It points Tags to the build of the tag From.
type SetTagsRequest struct {
	From string   `json:"from,omitempty"` // default "default"
	Tags []string `json:"tags"`
}

// UpdateTemplateRequest is the body of PATCH /v1/templates/{id}. Omitted fields are unchanged.
type UpdateTemplateRequest struct {
	Public *bool `json:"public,omitempty"`
	// Placement is the number of nodes that receive the template in advance: "on_demand", "all" or a positive number. An empty value
	// selects the cluster's default.
	Placement *string `json:"placement,omitempty"`
	// NodeSelector, NodeAffinity and Tolerations constrain the placement of its sandboxes, with the syntax of sandbox metadata.
	NodeSelector *string `json:"node_selector,omitempty"`
	NodeAffinity *string `json:"node_affinity,omitempty"`
	Tolerations  *string `json:"tolerations,omitempty"`
	// IdleTimeout measures the timeouts of its sandboxes from their last use.
	IdleTimeout *bool `json:"idle_timeout,omitempty"`
	// CheckpointEvery is the interval between the recovery points of its sandboxes, such as "5m" or "off". Empty means that of their project.
	CheckpointEvery *string `json:"checkpoint_every,omitempty"`
	// Engine runs its sandboxes: "gvisor", "qemu" or "container". Empty means that of their project.
	Engine *string `json:"engine,omitempty"`
	// Egress are the default outbound rules. Empty lists remove them.
	Egress *EgressLists `json:"egress,omitempty"`
}

// PushTemplateRequest is the body of POST /v1/templates/{id}/push.
type PushTemplateRequest struct {
	// Destination is a registry reference, oci:PATH or docker-archive:PATH.
	Destination string `json:"destination"`
	// Node is the ID of the node that pushes. It must have a copy of the template. If it is empty, the server picks one.
	Node     string `json:"node,omitempty"`
	Username string `json:"registry_username,omitempty"`
	Password string `json:"registry_password,omitempty"`
}
